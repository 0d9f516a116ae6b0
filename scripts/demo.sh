#!/usr/bin/env bash
# Finds or fetches the database server that the arguments select, and runs `BINARY demo` with them.
# `make demo` builds the binary and calls this script.
#
#   scripts/demo.sh BINARY [ARGUMENT...]
#
# SEMPRE_PG_BIN, SEMPRE_MARIADB_BIN, SEMPRE_MYSQL_BIN, SEMPRE_NDB_BIN and SEMPRE_MONGODB_BIN name
# the directory of a server that is installed elsewhere.
set -euo pipefail

[ $# -ge 1 ] || { echo "usage: $0 BINARY [ARGUMENT...]" >&2; exit 2; }
binary=$1
shift
scripts=$(dirname "$0")

have() { command -v "$1" >/dev/null; }

# Looks for MySQL 8.4 or later where sempre does. MariaDB also installs a `mysqld`.
installed_mysqld() {
    local program version
    while read -r program; do
        version=$("$program" --no-defaults --version 2>/dev/null) || continue
        if [[ $version != *MariaDB* && $version =~ Ver\ ([0-9]+)\.([0-9]+) ]] &&
            ((BASH_REMATCH[1] * 100 + BASH_REMATCH[2] >= 804)); then
            echo "$program"
            return
        fi
    done < <(PATH=/usr/sbin:/usr/bin:/usr/libexec:/usr/local/mysql/bin:$PATH type -ap mysqld)
    return 1
}

# MongoDB's server comes without its shell. The demo also runs without one, and says so.
add_mongosh() {
    local where=${SEMPRE_DRIVERS:-/var/tmp/sempre-drivers}
    PATH=$PATH:$where/node_modules/.bin
    if ! have mongosh && [ ! -x "${SEMPRE_MONGODB_BIN:-}/mongosh" ] && have npm; then
        echo "$0: fetching mongosh into $where" >&2
        npm install --silent --no-audit --no-fund --prefix "$where" mongosh@2 </dev/null >&2 ||
            echo "$0: mongosh could not be fetched" >&2
    fi
}

engine=postgresql
previous=
for argument in "$@"; do
    case $argument in
        -h | --help | -V | --version) exec "$binary" demo "$@" ;;
        --engine=*) engine=${argument#*=} ;;
        *) [ "$previous" != --engine ] || engine=$argument ;;
    esac
    previous=$argument
done

# The binary refuses any other engine.
case $engine in
    postgresql | postgres) "$scripts/setup.sh" ;;
    mariadb) [ -n "${SEMPRE_MARIADB_BIN:-}" ] || "$scripts/setup.sh" --mariadb ;;
    mysql)
        if [ -z "${SEMPRE_MYSQL_BIN:-}" ]; then
            mysqld=$(installed_mysqld || "$scripts/mysql.sh")
            export SEMPRE_MYSQL_BIN=${mysqld%/*}
        fi
        if [[ " $* " == *" --topology"[\ =]"ndb "* && -z ${SEMPRE_NDB_BIN:-} ]] && ! PATH=$PATH:/usr/sbin have ndbmtd; then
            SEMPRE_NDB_BIN=$("$scripts/ndb.sh")
            export SEMPRE_NDB_BIN
        fi
        ;;
    mongodb)
        if [ -z "${SEMPRE_MONGODB_BIN:-}" ] && ! have mongod; then
            SEMPRE_MONGODB_BIN=$("$scripts/mongodb.sh")
            export SEMPRE_MONGODB_BIN
        fi
        add_mongosh
        ;;
esac
exec "$binary" demo "$@"
