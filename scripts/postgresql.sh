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
    if ! command -v micromamba >/dev/null; then
        echo "$0: PostgreSQL $version is fetched by micromamba, which is not installed." >&2
        exit 1
    fi
    echo "$0: fetching PostgreSQL $version into $where" >&2
    # `install` completes an interrupted installation.
    if [ -d "$where/conda-meta" ]; then verb=install; else verb=create; fi
    umask 022
    micromamba "$verb" --quiet --yes --prefix "$where" --override-channels --channel conda-forge \
        "postgresql=$version" </dev/null >&2
    chmod -R go+rX "$where"
    "$where/bin/pg_upgrade" --version >&2
fi
echo "$where/bin"
