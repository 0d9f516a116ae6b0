#!/bin/sh
# Builds the binary of a released commit from the repository's history, for the upgrade tests, and
# prints its path. An existing binary is reused.
set -eu

commit=${1:?usage: $0 COMMIT}
# Members run as system users, so the directory cannot be below a private home.
where=/var/tmp/sempre-released-$commit

if [ ! -x "$where/sempre" ]; then
    work=$(mktemp -d "$where.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM
    if ! git -C "$(dirname "$0")/.." archive --output "$work/source.tar" "$commit"; then
        echo "$0: commit $commit is not in this clone; run \`git fetch --unshallow\`" >&2
        exit 1
    fi
    cd "$work"
    tar -xf source.tar
    umask 022
    CARGO_TARGET_DIR=$work/target CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false \
        CARGO_PROFILE_DEV_CODEGEN_UNITS=1 cargo build --locked --package sempre >&2
    mkdir -p "$where"
    mv target/debug/sempre "$where/sempre"
fi
echo "$where/sempre"
