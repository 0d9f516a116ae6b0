#!/usr/bin/env bash
# Cargo runs the compiler through this script for the crates of the workspace. It needs bash, because
# dash drops variables such as CARGO_BIN_EXE_sempre-guard.
#
# The development profile optimizes a few crates, and cargo applies that to their test programs too.
# Optimizing those takes minutes and saves seconds, so this script turns it off.
if [[ " $* " == *" --test "* && " $* " == *" debug-assertions=on "* ]]; then
    exec "$@" -C opt-level=0
fi
exec "$@"
