#!/bin/sh
# Cargo runs the compiler through this script for the crates of the workspace.
#
# The development profile optimizes a few crates, and cargo applies that to their test programs too.
# Optimizing those takes minutes and saves seconds, so this script turns it off.
case " $* " in
    *" --test "*" debug-assertions=on "* | *" debug-assertions=on "*" --test "*) exec "$@" -C opt-level=0 ;;
esac
exec "$@"
