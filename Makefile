# `make demo` and `make test` are all one needs; `make help` lists the rest.

SHELL := /bin/bash
# scripts/node.sh fills the second directory if the machine has no current Node.js.
export PATH := $(HOME)/.cargo/bin:$(or $(XDG_CACHE_HOME),$(HOME)/.cache)/sempre/nodejs/bin:$(PATH)
# Passed on to what is run, such as `make demo ARGS="--base-port 9000"`.
ARGS ?=
# A finished binary for `make package`, which then builds none.
BINARY ?=

.PHONY: help demo test lint test-full docs build package setup setup-test setup-full

help: ## this list
	@sed -n 's/^\([a-z-]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | expand -t 14

# With one small test program selected, the dependencies get the features that they have in the
# tests, so that `make test` reuses this build.
demo: setup ## three real members on this machine; Ctrl-C ends it all
	@cargo build --workspace --bin sempre --test tables
	@exec scripts/demo.sh "$${CARGO_TARGET_DIR:-target}/debug/sempre" $(ARGS)

test: ## the quick tier; ends with `N passed, N failed, N skipped`
	@exec scripts/test.sh $(ARGS)

lint: ## format, clippy, dependencies, scripts and the links of the manual
	@scripts/setup.sh --lint
	@cargo build --workspace --bin xtask --test tables
	@exec "$${CARGO_TARGET_DIR:-target}/debug/xtask" test --lints $(ARGS)

test-full: ## all tests; ARGS takes --area NAME, --shard K/N, --resume and --report
	@exec scripts/test.sh --full $(ARGS)

docs: ## the manual as a site with a search, in target/manual/site/
	@scripts/docs.sh

build: ## target/release/sempre
	@cargo build --release --package sempre

package: ## a .deb and a tarball in target/package/
	@[ -n "$(BINARY)" ] || cargo build --locked --profile dist --package sempre
	@target=$${CARGO_TARGET_DIR:-target}; scripts/package.sh "$(or $(BINARY),$$target/dist/sempre)" "$$target/package"

setup: ## install what the demo needs and this machine lacks
	@scripts/setup.sh

setup-test: ## the same for the tests
	@scripts/setup.sh --test

setup-full: ## the same for `make test-full` and `cargo xtask conformance`
	@scripts/setup.sh --full
