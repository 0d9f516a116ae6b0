#!/bin/sh
# Unpacks Debian's Prometheus into a directory of its own, and prints the directory of `prometheus`
# and `promtool`. Installing the package would start a server. An existing directory is reused.
set -eu
umask 022

where=/var/tmp/sempre-prometheus

if [ ! -d "$where" ]; then
    work=$(mktemp -d "$where.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM
    cd "$work"
    # promtool has a package of its own from Debian 13.
    for package in prometheus promtool; do
        [ ! -x root/usr/bin/promtool ] || break
        apt-get download -qq -o APT::Sandbox::User= "$package" >&2
        dpkg-deb -x "$package"_*.deb root
    done
    mv root "$where"
fi
echo "$where/usr/bin"
