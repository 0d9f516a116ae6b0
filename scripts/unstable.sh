#!/bin/sh
# Puts packages of Debian's unstable release with all their libraries into a folder of their own: nothing is installed, and root
# is not needed. Prints the path of the first program. Does nothing that is done already.
#
#     scripts/unstable.sh /var/tmp/sempre-pgbouncer pgbouncer usr/sbin/pgbouncer
set -eu
umask 022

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
    if [ -n "$(ls -A "$where" 2>/dev/null)" ] && [ ! -x "$program" ]; then
        echo "$0: $where has no ${programs%% *}; remove it and try again" >&2
        exit 1
    fi
    echo "$0: fetching $packages into $where" >&2
    mkdir -p "$(dirname "$where")"
    work=$(mktemp -d "$(realpath "$where").XXXXXX")
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM
    APT_CONFIG=$("$(dirname "$0")/unstable-apt.sh" "$work")
    export APT_CONFIG
    # shellcheck disable=SC2086 # a list
    apt-get install -y -qq --download-only $packages patchelf >&2
    mkdir -p "$work/root"
    for package in "$work"/cache/archives/*.deb; do
        dpkg-deb -x "$package" "$work/root"
    done
    use_own_libraries "$work/root"
    # What MySQL Router's own libraries say of this would count for more.
    find "$work/root/usr/lib" -path '*/mysql*router/*' -name '*.so*' -type f | while read -r file; do
        patchelf --remove-rpath "$file"
    done
    chmod -R go+rX "$work/root"
    # A concurrent run may have finished first.
    [ -x "$program" ] || mv -T "$work/root" "$where" || [ -x "$program" ]
else
    # It may be from a time when fewer programs were wanted.
    use_own_libraries "$where"
fi
echo "$program"
