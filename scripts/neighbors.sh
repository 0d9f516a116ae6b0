#!/bin/sh
# Installs the tools that the area `neighbors` runs against a cluster into a directory of their own,
# and prints it. Debian's packages are only unpacked, so that no server changes and no service starts.
# It needs the packages of scripts/setup.sh --test. An existing installation is reused.
set -eu
umask 022

where=/var/tmp/sempre-neighbors
python=/usr/bin/python3

unpack() {
    (cd "$work" && apt-get download -qq -o APT::Sandbox::User= "$@" >&2)
    for package in "$@"; do dpkg-deb -x "$work/$package"_*.deb "$where"; done
}

if [ ! -e "$where/ready" ]; then
    work=$(mktemp -d "$where.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM
    mkdir -p "$where"

    unpack libdbi-perl libdbd-mysql-perl
    ln -sfn "$where"/usr/lib/*/perl5/* "$where/perl"

    # A server loads extensions only from its own installation, so pg_repack gets another one.
    major=$(find /usr/lib/postgresql -path '*/bin/postgres' | cut -d / -f 5 | sort -n | tail -n 1)
    unpack "postgresql-$major" "postgresql-client-$major" "postgresql-$major-repack"
    ln -sfn "usr/lib/postgresql/$major/bin" "$where/postgresql"

    # The versions in Debian 12 use statements that MySQL 8.4 has removed.
    (
        mkdir "$work/unstable"
        APT_CONFIG=$("$(dirname "$0")/unstable-apt.sh" "$work/unstable")
        export APT_CONFIG
        unpack percona-toolkit prometheus-mysqld-exporter prometheus-postgres-exporter
    )

    # The drivers' script installs Python's venv module if it is missing.
    "$python" -c 'import ensurepip' 2>/dev/null || "$(dirname "$0")/drivers.sh" >&2
    "$python" -m venv "$where/python" >&2
    "$where/python/bin/pip" install --quiet 'mysql-replication>=1.0.17,<1.1' 'PyMySQL[rsa]' >&2
    touch "$where/ready"
fi
echo "$where"
