#!/usr/bin/env bash
# Installs what this machine lacks, from its own packages. Does nothing the second time, and never
# touches a PostgreSQL cluster that is there.
#
#   scripts/setup.sh            what `make demo` needs: PostgreSQL, and tools to build
#   scripts/setup.sh --mariadb  and MariaDB with Galera
#   scripts/setup.sh --ndb      and the tools with which scripts/ndb.sh builds MySQL NDB Cluster
#   scripts/setup.sh --test     and what `make test` needs
#   scripts/setup.sh --lint     and what `make lint` needs
#   scripts/setup.sh --full     and the packages that `make test-full` and `cargo xtask conformance` need
#
# SEMPRE_PG_BIN=/path/bin names a PostgreSQL that is installed elsewhere.
set -euo pipefail

for_mariadb=false
for_ndb=false
for_test=false
for_lint=false
for_full=false
case "${1:-}" in
    "") ;;
    --mariadb) for_mariadb=true ;;
    --ndb) for_ndb=true ;;
    --test) for_mariadb=true for_test=true ;;
    --lint) for_mariadb=true for_test=true for_lint=true ;;
    --full) for_mariadb=true for_test=true for_lint=true for_full=true ;;
    *) echo "usage: $0 [--mariadb|--ndb|--test|--lint|--full]" >&2; exit 2 ;;
esac

export PATH="$PATH:/usr/sbin:/sbin:$HOME/.cargo/bin"

say() { echo "setup: $*" >&2; }
have() { command -v "$1" >/dev/null 2>&1; }

if ! have cargo; then
    say "Rust is not installed: see https://rustup.rs"
    exit 1
fi

have_postgresql() {
    if [ -n "${SEMPRE_PG_BIN:-}" ]; then
        [ -x "$SEMPRE_PG_BIN/postgres" ] && return
        say "SEMPRE_PG_BIN is $SEMPRE_PG_BIN, and there is no postgres in it"
        exit 1
    fi
    local version
    for version in 19 18 17 16 15 14; do
        [ -x "/usr/lib/postgresql/$version/bin/postgres" ] && return
        [ -x "/usr/pgsql-$version/bin/postgres" ] && return
    done
    have postgres && have pg_basebackup
}

missing=()
new_mariadb=false
postgresql=false
have_postgresql || postgresql=true
have psql || [ -x "${SEMPRE_PG_BIN:-}/psql" ] || [ "$postgresql" = true ] || missing+=(postgresql-client)
have cc || missing+=(gcc libc6-dev)
have make || missing+=(make)
if [ "$for_test" = true ]; then
    have ip || missing+=(iproute2)
    have nft || missing+=(nftables)
    have openssl || missing+=(openssl)
    have sysctl || missing+=(procps)
    have mkfs.ext4 || missing+=(e2fsprogs)
    have unshare || missing+=(util-linux)
    have script || missing+=(bsdutils)
    have faketime || missing+=(faketime)
    have fusermount3 || missing+=(fuse3)
    have restic || missing+=(restic)
    [ -d /usr/share/zoneinfo/Asia ] || missing+=(tzdata)
fi
if [ "$for_lint" = true ]; then
    have shellcheck || missing+=(shellcheck)
fi
if [ "$for_mariadb" = true ]; then
    have mariadbd || { missing+=(mariadb-server); new_mariadb=true; }
    have mariadb-backup || missing+=(mariadb-backup)
    have socat || missing+=(socat)
    [ -e /usr/lib/galera/libgalera_smm.so ] || missing+=(galera-4)
fi
if [ "$for_ndb" = true ]; then
    for tool in cmake bison m4 patchelf pkg-config g++; do
        have "$tool" || missing+=("$tool")
    done
    have ninja || missing+=(ninja-build)
    [ -e /usr/include/openssl/ssl.h ] || missing+=(libssl-dev)
    [ -e /usr/include/ncurses.h ] || missing+=(libncurses-dev)
    [ -d /usr/include/tirpc ] || missing+=(libtirpc-dev)
fi
if [ "$for_full" = true ]; then
    # Ubuntu has Chromium only as a snap.
    have chromium || ! grep -qs '^ID=debian' /etc/os-release || missing+=(chromium)
    have c++ || missing+=(g++)
    have bzip2 || missing+=(bzip2)
    have strace || missing+=(strace)
    have ssh || missing+=(openssh-client)
    have debootstrap || missing+=(debootstrap)
fi

root=()
if [ "$(id -u)" -ne 0 ]; then
    root=(sudo)
fi

install() {
    "${root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@" \
        </dev/null >&2
}

if [ "$postgresql" = true ] || [ "${#missing[@]}" -gt 0 ]; then
    wanted=("${missing[@]}")
    if [ "$postgresql" = true ]; then wanted+=(postgresql); fi
    if ! have apt-get; then
        say "please install: ${wanted[*]} (this script knows Debian and Ubuntu only)"
        exit 1
    fi
    if [ "${#root[@]}" -gt 0 ] && ! have sudo; then
        say "please install as root: ${wanted[*]}"
        if [ "$postgresql" = true ]; then
            say "or name an installation of PostgreSQL with SEMPRE_PG_BIN=/path/bin"
        fi
        exit 1
    fi
    say "installing ${wanted[*]}"
    "${root[@]}" apt-get update -q </dev/null >&2 || say "the package lists could not be refreshed; going on"
    if [ "${#missing[@]}" -gt 0 ]; then install "${missing[@]}"; fi
fi

if [ "$new_mariadb" = true ]; then
    # Debian starts a server of its own when it installs one. Tests make theirs.
    "${root[@]}" systemctl disable --now mariadb >/dev/null 2>&1 || "${root[@]}" service mariadb stop >/dev/null 2>&1 || true
fi

if [ "$postgresql" = true ]; then
    # Debian starts a cluster of its own on port 5432 when the package is installed. Nobody asked
    # for that here. The setting is taken back: it is the machine's, not ours.
    dropin=/etc/postgresql-common/createcluster.d/sempre-setup.conf
    "${root[@]}" mkdir -p "${dropin%/*}"
    echo "create_main_cluster = false" | "${root[@]}" tee "$dropin" >/dev/null
    trap '"${root[@]}" rm -f "$dropin"' EXIT
    install postgresql
    if have pg_lsclusters; then
        # There was no server before, so what runs now was started by the package.
        pg_lsclusters -h | while read -r version name _ status _; do
            case "$status" in
                online*) "${root[@]}" pg_ctlcluster "$version" "$name" stop || true ;;
            esac
        done
    fi
fi

# A program that conda-forge has built already, where micromamba is: seconds instead of minutes.
from_conda() {
    have micromamba || return
    local folder="${XDG_CACHE_HOME:-$HOME/.cache}/sempre/$1" bin="$HOME/.cargo/bin"
    say "fetching $1"
    timeout 120 micromamba create --yes --quiet --prefix "$folder" --override-channels --channel conda-forge "$1" </dev/null >&2 &&
        mkdir -p "$bin" && ln -sf "$folder/bin/$1" "$bin/$1"
}

# Tools of the tests that no Debian package has. cargo-nextest is required.
cargo_tool() {
    have "cargo-$1" && return
    from_conda "cargo-$1" && return
    say "building cargo-$1 $2"
    # Most of the time goes into making them faster than they need to be here.
    CARGO_PROFILE_RELEASE_OPT_LEVEL=1 CARGO_PROFILE_RELEASE_LTO=false \
        cargo install --quiet --locked "cargo-$1@$2" </dev/null >&2 || say "cargo-$1 could not be built; going on without"
}
# Where no udev is, only root may open it; everywhere else everybody may.
if [ "$for_test" = true ] && [ -c /dev/fuse ] && [ "$(stat -c %a /dev/fuse)" != 666 ]; then
    "${root[@]}" chmod 0666 /dev/fuse || say "/dev/fuse is for root only; restoring by other users fails"
fi

# The test runner names whatever is still missing, and decides whether that fails the run.
fetch() { timeout --foreground 600 "$(dirname "$0")/$1" "${@:2}" >/dev/null || say "scripts/$* failed"; }
if [ "$for_test" = true ]; then
    cargo_tool nextest 0.9.143
    # nextest and cargo-deny read the crates of all platforms, and cargo-deny runs offline.
    cargo fetch --quiet --locked --manifest-path "$(dirname "$0")/../Cargo.toml" >&2 ||
        say "the crates of other platforms could not be fetched; cargo-deny may fail"
    [ -n "${SEMPRE_MYSQLD:-}" ] || fetch mysql.sh
    [ -n "${SEMPRE_MONGODB_BIN:-}" ] || fetch mongodb.sh
    fetch postgresql.sh 17
    fetch postgresql.sh 18
    fetch drivers.sh
fi
if [ "$for_lint" = true ]; then
    cargo_tool deny 0.20.2
    fetch linters.sh
    fetch mdbook.sh
fi
