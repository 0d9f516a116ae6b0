#!/bin/sh
# Puts packages of Debian's unstable release with all their libraries into a folder of their own: nothing is installed, and root
# is not needed. Prints the path of the first program. Does nothing that is done already.
#
#     scripts/unstable.sh /var/tmp/sempre-pgbouncer pgbouncer usr/sbin/pgbouncer
set -eu

if [ $# -ne 3 ]; then
    echo "usage: $0 FOLDER 'PACKAGE ...' 'PROGRAM ...'" >&2
    exit 2
fi
where=$1
packages=$2
programs=$3
# The first of them is what is asked for.
program=$where/${programs%% *}

# The programs in this folder are to use its libraries, and not the system's. Those that do are left alone.
use_own_libraries() {
    folder=$1
    libraries=$(dirname "$(find "$folder/usr/lib" -name 'ld-linux*' | head -n 1)")
    loader=$(basename "$(find "$libraries" -name 'ld-linux*')")
    final=$where${libraries#"$folder"}
    patchelf() { "$libraries/$loader" --library-path "$libraries" "$folder/usr/bin/patchelf" "$@"; }
    for file in $programs; do
        if [ "$(patchelf --print-interpreter "$folder/$file")" != "$final/$loader" ]; then
            # Whoever starts it meanwhile finds one of the two, and all of it.
            cp -p "$folder/$file" "$folder/$file.new"
            patchelf --set-interpreter "$final/$loader" --force-rpath \
                --set-rpath "$final:$where/usr/lib/mysql-router" "$folder/$file.new"
            mv "$folder/$file.new" "$folder/$file"
        fi
    done
}

if [ ! -x "$program" ]; then
    work=$(mktemp -d)
    trap 'rm -rf "$work" "$where.new"' EXIT
    mkdir -p "$work/state/lists/partial" "$work/cache/archives/partial" "$work/none"
    : >"$work/status"
    keys=/usr/share/keyrings/debian-archive-keyring.gpg
    echo "deb [signed-by=$keys] http://deb.debian.org/debian sid main" >"$work/sources.list"
    # As if nothing were installed: so every library comes along.
    cat >"$work/apt.conf" <<CONF
Dir::State "$work/state";
Dir::State::status "$work/status";
Dir::Cache "$work/cache";
Dir::Etc::sourcelist "$work/sources.list";
Dir::Etc::sourceparts "$work/none";
Dir::Etc::preferencesparts "$work/none";
APT::Install-Recommends "false";
APT::Sandbox::User "";
CONF
    export APT_CONFIG="$work/apt.conf"
    apt-get update -qq >&2
    # shellcheck disable=SC2086 # a list
    apt-get install -y -qq --download-only $packages patchelf >&2
    rm -rf "$where.new"
    mkdir -p "$where.new"
    for package in "$work"/cache/archives/*.deb; do
        dpkg-deb -x "$package" "$where.new"
    done
    use_own_libraries "$where.new"
    # What MySQL Router's own libraries say of this would count for more.
    find "$where.new/usr/lib" -path '*/mysql*router/*' -name '*.so*' -type f | while read -r file; do
        patchelf --remove-rpath "$file"
    done
    chmod -R go+rX "$where.new"
    rm -rf "$where"
    mv "$where.new" "$where"
else
    # It may be from a time when fewer programs were wanted.
    use_own_libraries "$where"
fi
echo "$program"
