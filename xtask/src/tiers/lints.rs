//! The units that check the source without running it.

use super::{
    needs::{self, CARGO_DENY, DRIVERS, FRAMEWORKS, LINTERS, MDBOOK, SHELLCHECK},
    nextest,
    unit::{Tier::Lint, Unit},
};
use crate::sim;

const SHELL: &str = "shellcheck .ci/run scripts/*.sh packaging/qemu-export.sh \
    packaging/debian/* crates/bare-metal/src/*.sh \
    crates/bare-metal/src/rear.conf crates/cli/tests/all/bare_metal/*.sh \
    contrib/ansible/tests/ssh contrib/ansible/tests/steps.sh";
/// mypy checks only programs, not tests. It reads PyMongo's types from the drivers' environment.
const PYTHON: &str = r#"
    "$SEMPRE_LINTERS/bin/ruff" check --no-cache lab/src/mongodb crates/cli/tests/all/mongodb \
        crates/cli/tests/all/neighbors crates/cli/tests/all/frameworks
    "$SEMPRE_LINTERS/bin/mypy" --strict --cache-dir "${CARGO_TARGET_DIR:-target}/mypy" \
        --python-executable "$SEMPRE_PYMONGO_PYTHON" lab/src/mongodb/client.py"#;
/// These types come with the frameworks, which only the full tier installs.
const FRAMEWORK_TYPES: &str = r#"
    "$SEMPRE_LINTERS/bin/mypy" --strict --cache-dir "${CARGO_TARGET_DIR:-target}/mypy-frameworks" \
        --python-executable "$SEMPRE_FRAMEWORKS/bin/python" crates/cli/tests/all/frameworks/*.py"#;
const JAVASCRIPT: &str = r#"
    export NODE_PATH="$SEMPRE_LINTERS/node_modules"
    "$NODE_PATH/.bin/eslint" --config scripts/eslint.config.cjs \
        scripts/*.cjs crates/cli/tests/all/*/*.cjs crates/console/assets/console.js"#;
/// rustfmt leaves an expression as it is if one of its strings is too long. The row of a table in a
/// comment cannot be wrapped.
const LINE_LENGTH: &str = r#"
    ! grep -rnE --include='*.rs' --exclude-dir=target '^.{141}' crates lab sim xtask |
        grep -vE '^[^ ]* *//[/!] \|'"#;
const FUZZ: &str = "--manifest-path crates/wire/fuzz/Cargo.toml";

fn cargo(name: &str, words: &str) -> Unit {
    let words = words.to_owned();
    Unit::command(&format!("lints::{name}"), move || {
        let mut command = nextest::cargo(&words);
        command.env("RUSTDOCFLAGS", "-D warnings");
        command
    })
}

fn script(name: &str, text: &'static str) -> Unit {
    Unit::command(&format!("lints::{name}"), move || needs::script(text))
}

pub fn all() -> Vec<Unit> {
    // `--examples` selects the same features of the dependencies as clippy does.
    let doc = "doc --keep-going --no-deps --lib --examples";
    let binaries = "--bin sempre --bin sempre-fetch-wal --bin xtask";
    vec![
        cargo("format::workspace", "fmt --all --check").tier(Lint),
        cargo("format::fuzz", &format!("fmt --check {FUZZ}")).tier(Lint),
        script("format::line_length", LINE_LENGTH).tier(Lint),
        script("shell", SHELL).needs(&[&SHELLCHECK]).tier(Lint),
        script("python", PYTHON).needs(&[&LINTERS, &DRIVERS]).tier(Lint),
        script("framework_types", FRAMEWORK_TYPES).needs(&[&LINTERS, &FRAMEWORKS]),
        script("javascript", JAVASCRIPT).needs(&[&LINTERS]).tier(Lint),
        script("manual", "scripts/docs.sh").needs(&[&MDBOOK]).tier(Lint),
        cargo("dependencies", "deny --offline check bans licenses sources")
            .needs(&[&CARGO_DENY])
            .tier(Lint),
        cargo("clippy::workspace", "clippy --workspace --all-targets -- -D warnings").tier(Lint),
        Unit::command("lints::clippy::raft_simulator", || {
            sim::raft_cargo("clippy --all-targets", "-D warnings")
        })
        .tier(Lint),
        cargo("fuzz_targets", &format!("check --no-default-features {FUZZ}")).tier(Lint),
        cargo("rustdoc::workspace", &format!("{doc} --workspace {binaries}")),
        cargo("rustdoc::examples", "test --workspace --doc --no-fail-fast"),
    ]
}
