#!/bin/sh
# Installs a major version of PostgreSQL into a directory of its own, and prints the directory of its
# binaries. It does not need root. An existing installation is reused.
#
#   scripts/postgresql.sh 14|15|16|17|18|19
#
# Versions up to 18 come from conda-forge, with micromamba. Version 19 comes from Debian, with apt.
# The tests of `sempre upgrade` need 17, 18 and 19.
set -eu

version=${1:-}
case "$#:$version" in
    1:1[4-9]) ;;
    *) echo "usage: $0 14|15|16|17|18|19" >&2; exit 2 ;;
esac

# Members run as system users, so the directory cannot be below a private home.
where=/var/tmp/sempre-postgresql-$version

from_debian() {
    bin=usr/lib/postgresql/$version/bin
    programs=
    for name in postgres initdb createdb createuser dropdb dropuser pg_amcheck pg_archivecleanup \
        pg_basebackup pg_checksums pg_combinebackup pg_controldata pg_ctl pg_dump pg_dumpall \
        pg_isready pg_receivewal pg_recvlogical pg_resetwal pg_restore pg_rewind pg_upgrade \
        pg_verifybackup pg_waldump pg_walsummary pgbench psql reindexdb vacuumdb; do
        programs="${programs:+$programs }$bin/$name"
    done
    SEMPRE_EXPERIMENTAL=postgresql-$version \
        "$(dirname "$0")/unstable.sh" "$where" "postgresql-$version" "$programs" >/dev/null
    ln -sfT "$bin" "$where/bin"
}

if ! "$where/bin/pg_upgrade" --version >/dev/null 2>&1; then
    if [ "$version" -ge 19 ]; then
        from_debian
    else
        "$(dirname "$0")/conda.sh" "$where" "postgresql=$version"
    fi
    "$where/bin/pg_upgrade" --version >&2
fi
echo "$where/bin"
