#!/bin/sh
# Installs a major version of PostgreSQL from conda-forge into a directory of its own, and prints the
# directory of its binaries. It needs micromamba, but not root. An existing installation is reused.
#
#   scripts/postgresql.sh 14|15|16|17|18
#
# The tests of `sempre upgrade` need 17 and 18.
set -eu

version=${1:-}
case "$#:$version" in
    1:1[4-8]) ;;
    *) echo "usage: $0 14|15|16|17|18" >&2; exit 2 ;;
esac

# Members run as system users, so the directory cannot be below a private home.
where=/var/tmp/sempre-postgresql-$version

if ! "$where/bin/pg_upgrade" --version >/dev/null 2>&1; then
    "$(dirname "$0")/conda.sh" "$where" "postgresql=$version"
    "$where/bin/pg_upgrade" --version >&2
fi
echo "$where/bin"
