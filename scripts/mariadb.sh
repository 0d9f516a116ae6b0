#!/bin/sh
# Unpacks the MariaDB of Debian's unstable release into a directory of its own, and prints the
# directory of its server. It does not need root. An existing directory is reused.
#
#     SEMPRE_MARIADB_BIN=$(scripts/mariadb.sh) make test-full ARGS="--area mariadb"
set -eu

where=/var/tmp/sempre-mariadb-newest

"$(dirname "$0")/unstable.sh" "$where" 'mariadb-server mariadb-backup' \
    'usr/sbin/mariadbd usr/bin/mariadb usr/bin/mariadb-binlog usr/bin/mariadb-dump
    usr/bin/mariadb-backup usr/bin/mbstream usr/bin/my_print_defaults usr/bin/resolveip' >/dev/null
# Galera's scripts search this directory first, and the programs of other packages do not run here.
find "$where/usr/bin" ! -type d ! -name 'maria*' ! -name 'my*' ! -name 'wsrep*' \
    ! -name mbstream ! -name resolveip ! -name patchelf -delete
echo "$where/usr/sbin"
