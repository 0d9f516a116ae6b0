#!/bin/sh
# Installs packages of conda-forge into a new directory. It needs micromamba, but not root.
# The directory appears only when it is complete, so a run may be interrupted or concurrent.
#
#     scripts/conda.sh /var/tmp/sempre-postgresql-17 postgresql=17
set -eu
umask 022

[ $# -ge 2 ] || { echo "usage: $0 DIRECTORY PACKAGE..." >&2; exit 2; }
where=$(realpath -m "$1")
shift

fail() { echo "$0: $1" >&2; exit 1; }

[ -z "$(ls -A "$where" 2>/dev/null)" ] || fail "$where has no working $*; remove it and try again"
command -v micromamba >/dev/null || fail "$* is fetched by micromamba, which is not installed"

echo "$0: fetching $* into $where" >&2
mkdir -p "$(dirname "$where")"
work=$(mktemp -d "$where.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
micromamba create --quiet --yes --prefix "$work/root" --relocate-prefix "$where" \
    --override-channels --channel conda-forge "$@" </dev/null >&2 || fail "could not fetch $*"
chmod -R go+rX "$work/root"
# A concurrent run may have finished first.
error=$(mv -T "$work/root" "$where" 2>&1) || [ -d "$where/conda-meta" ] || fail "$error"
