#!/bin/sh
# Installs MongoDB and its database tools from conda-forge into a directory of their own, and prints
# the directory of mongod. It needs micromamba, but not root. An existing installation is reused.
#
#   scripts/mongodb.sh [7.0|8.0|8.3]     the default is 8.0
#
#     SEMPRE_MONGODB_BIN=$(scripts/mongodb.sh 7.0) make test
set -eu

version=${1:-8.0}
case "$#:$version" in
    [01]:7.0 | [01]:8.0 | [01]:8.3) ;;
    *) echo "usage: $0 [7.0|8.0|8.3]" >&2; exit 2 ;;
esac

# Members run as system users, so the directory cannot be below a private home.
where=${SEMPRE_MONGODB:-/var/tmp/sempre-mongodb}-$version

runs() { "$where/bin/$1" --version >/dev/null 2>&1; }

if ! runs mongod || ! runs mongodump; then
    if ! command -v micromamba >/dev/null; then
        cat >&2 <<END
$0: MongoDB $version is fetched by micromamba, which is not installed.
Install micromamba and try again, or install MongoDB Community Server 7.0 or later as its manual
describes. Then put mongod on PATH, or set SEMPRE_MONGODB_BIN to the directory that contains it.
END
        exit 1
    fi
    "$(dirname "$0")/conda.sh" "$where" "mongodb=$version" mongo-tools
    "$where/bin/mongod" --version >&2
fi
echo "$where/bin"
