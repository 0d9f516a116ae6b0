#!/usr/bin/env bash
# Installs what the tests need, builds them, and runs `cargo xtask test` with the given options.
set -euo pipefail
unset CDPATH
cd "$(dirname "$0")/.."
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_TARGET_DIR

# The setup waits for the network while the build uses the processors. It stays in the foreground,
# because sudo may ask for a password.
build() {
    cargo build --workspace --lib --bins --tests && echo "$SECONDS"
}
scripts/setup.sh
exec 3< <(build)
if ! scripts/setup.sh --test 3<&-; then
    echo "$0: the setup failed; waiting for the build to end" >&2
    cat <&3 >/dev/null
    exit 1
fi
setup=$SECONDS
read -r built <&3
exec "$CARGO_TARGET_DIR/debug/xtask" test --prepared "setup=$setup" --prepared "build=$built" "$@" 3<&-
