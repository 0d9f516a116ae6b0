#!/bin/sh
# Prepares a private apt state for Debian's unstable release in an empty directory, and prints the
# value of APT_CONFIG that selects it. The state lists no installed package. Root is not needed.
#
# SEMPRE_EXPERIMENTAL names a source package whose versions in Debian experimental are eligible too.
set -eu

work=$1
mkdir -p "$work/state/lists/partial" "$work/cache/archives/partial" "$work/none"
: >"$work/status"
keys=/usr/share/keyrings/debian-archive-keyring.gpg
if [ ! -f "$keys" ]; then
    # Ubuntu does not install Debian's keys.
    (cd "$work" && apt-get download -qq -o APT::Sandbox::User= debian-archive-keyring >&2)
    dpkg-deb -x "$work"/debian-archive-keyring_*.deb "$work/keys"
    keys=$work/keys$keys
fi
echo "deb [signed-by=$keys] http://deb.debian.org/debian sid main" >"$work/sources.list"
: >"$work/preferences"
if [ -n "${SEMPRE_EXPERIMENTAL:-}" ]; then
    echo "deb [signed-by=$keys] http://deb.debian.org/debian experimental main" >>"$work/sources.list"
    printf 'Package: src:%s\nPin: release a=experimental\nPin-Priority: 500\n' \
        "$SEMPRE_EXPERIMENTAL" >"$work/preferences"
fi
cat >"$work/apt.conf" <<CONF
Dir::State "$work/state";
Dir::State::status "$work/status";
Dir::Cache "$work/cache";
Dir::Etc::sourcelist "$work/sources.list";
Dir::Etc::sourceparts "$work/none";
Dir::Etc::preferences "$work/preferences";
Dir::Etc::preferencesparts "$work/none";
APT::Install-Recommends "false";
APT::Sandbox::User "";
CONF
APT_CONFIG="$work/apt.conf" apt-get update -qq -o APT::Update::Error-Mode=any >&2
echo "$work/apt.conf"
