#!/bin/sh
# Puts a real MySQL with all its libraries into a folder of its own, for systems whose packages have none: nothing is installed,
# and root is not needed. Prints the path of the program. Does nothing that is done already.
#
#   scripts/mysql.sh          MySQL 9.x, of Debian's unstable release
#   scripts/mysql.sh 8.4      the oldest release that sempre takes, of conda-forge; needs `micromamba`
#   scripts/mysql.sh router   MySQL Router, which `cargo xtask bench` compares with
#
#     SEMPRE_MYSQLD=$(scripts/mysql.sh) cargo nextest run --run-ignored all -E 'test(mysql)'
set -eu

# Members run as system users of their own, so it cannot be below a private home.
where=${SEMPRE_MYSQL:-/var/tmp/sempre-mysql}
unstable=$(dirname "$0")/unstable.sh

case "${1:-}" in
    "")
        program=$("$unstable" "$where" "mysql-server-core mysql-client-core" \
            "usr/sbin/mysqld usr/bin/mysql usr/bin/mysqladmin usr/bin/mysqldump usr/bin/mysqlbinlog usr/bin/my_print_defaults")
        ;;
    8.4)
        program=$where-8.4/bin/mysqld
        [ -x "$program" ] || "$(dirname "$0")/conda.sh" "$where-8.4" mysql-server=8.4 mysql-client=8.4
        ;;
    router) program=$("$unstable" "$where-router" mysql-router "usr/bin/mysqlrouter usr/bin/mysqlrouter_keyring") ;;
    *) echo "usage: $0 [8.4|router]" >&2; exit 2 ;;
esac
case $program in
    *mysqld) "$program" --no-defaults --version >&2 ;;
    *) "$program" --version >&2 ;;
esac
echo "$program"
