# What a person types; `make` alone lists it. The work is in cargo and in the scripts that these lines name.

SHELL := /bin/bash
CARGO ?= cargo

# `sudo make install` builds as the user who called it, and so finds what that user has built.
ifeq ($(shell id -u) $(if $(SUDO_USER),sudo) $(MAKECMDGOALS),0 sudo install)
HOME := $(shell getent passwd "$(SUDO_USER)" | cut -d: -f6)
AS_BUILDER := runuser -u "$(SUDO_USER)" --
endif

# Build products and test tools stay outside the clone, where paths.sh or the environment says.
cache_path = $(shell HOME="$(HOME)"; source cluster-tests/tools/paths.sh; echo "$$$(1)")
export CARGO_TARGET_DIR := $(call cache_path,CARGO_TARGET_DIR)
export WARREN_TEST_ENV := $(call cache_path,WARREN_TEST_ENV)
export WARREN_TOOLS := $(call cache_path,WARREN_TOOLS)
ROCKSDB_CACHE := $(call cache_path,rocksdb_cache)
# Debian gives only root /usr/sbin, but iptables also works in a user namespace.
export PATH := $(WARREN_TOOLS)/bin:$(PATH):$(or $(CARGO_HOME),$(HOME)/.cargo)/bin:/usr/sbin

# RocksDB is compiled once for every profile and clone. Until a machine has compiled it, development builds link
# conda-forge's build, if that can be installed. Releases never do, also after `make env` has named its folder.
ROCKSDB_LIB_DIR ?= $(ROCKSDB_CACHE)/$(shell sed -n '/^name = "librocksdb-sys"$$/{n;s/.*"\(.*\)"/\1/p}' Cargo.lock)
ROCKSDB_COMPILED := $(ROCKSDB_LIB_DIR:%-prebuilt=%)
ifeq ($(origin ROCKSDB_LIB_DIR) $(wildcard $(ROCKSDB_COMPILED)/librocksdb.a),file )
ROCKSDB_LIB_DIR := $(ROCKSDB_COMPILED)$(if $(shell command -v micromamba conda),-prebuilt)
endif
export ROCKSDB_LIB_DIR
export ROCKSDB_STATIC ?= 1

# A wrapper such as sccache would replace .cargo/rustc.sh, which gives the tests of `make test` their assertions and
# overflow checks. So cargo does not get the variable, and that script runs the wrapper.
export WARREN_RUSTC_WRAPPER := $(or $(RUSTC_WRAPPER),$(CARGO_BUILD_RUSTC_WRAPPER),$(WARREN_RUSTC_WRAPPER))
unexport RUSTC_WRAPPER CARGO_BUILD_RUSTC_WRAPPER

# jemalloc refuses to run with larger pages than it was built for, and arm64 kernels have up to 64 KiB.
export AARCH64_UNKNOWN_LINUX_GNU_JEMALLOC_SYS_WITH_LG_PAGE ?= 16

.DEFAULT_GOAL := help
.PHONY: help env setup setup-build setup-clients setup-browser setup-lint setup-nextest setup-jepsen setup-release build build-tests build-jepsen release release-jepsen install dist docs sbom image run migration-demo check test test-slow test-all test-times test-full test-hosts lint lint-libraries lint-shipped advisories rustdoc fuzz differential bench figures jepsen jepsen-full jepsen-upgrade simulate

# Where `make install` puts things; DESTDIR before it for packagers.
PREFIX ?= /usr/local
DESTDIR ?=
STRIP ?= strip

# Seed of the Jepsen runs, and how many are made at a time.
JEPSEN_SEED ?= 1
JEPSEN_JOBS ?= 2

help: ## this list
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):[^#]*## */  make \1\t/' | expand -t 23

env: ## what cargo by hand needs, to share these builds (for eval)
	@echo 'export CARGO_TARGET_DIR="$(CARGO_TARGET_DIR)" ROCKSDB_LIB_DIR="$(ROCKSDB_LIB_DIR)" ROCKSDB_STATIC=1 PATH="$(WARREN_TOOLS)/bin:$$PATH"'

setup: setup-build ## install what building, testing and linting need (Debian packages, Python and Node.js clients, nextest, linters)
	@cluster-tests/tools/setup.sh clients browser jepsen lint nextest registries s3

ifeq ($(ROCKSDB_LIB_DIR),$(ROCKSDB_COMPILED))
setup-build: setup-release
else
# The link keeps the folder that cargo has been told of, should the installation fail.
setup-build:
	@cluster-tests/tools/setup.sh build
	@cluster-tests/tools/rocksdb-prebuilt.sh "$(ROCKSDB_LIB_DIR)" || \
	  { cluster-tests/rocksdb.sh "$(ROCKSDB_COMPILED)" && ln -sfr "$(ROCKSDB_COMPILED)/librocksdb.a" "$(ROCKSDB_LIB_DIR)/"; }
endif

setup-release:
	@cluster-tests/tools/setup.sh build
	@cluster-tests/rocksdb.sh "$(ROCKSDB_COMPILED)"

setup-clients: setup-build
	@cluster-tests/tools/setup.sh clients registries s3

setup-browser:
	@cluster-tests/tools/setup.sh browser

setup-jepsen:
	@cluster-tests/tools/setup.sh jepsen

setup-nextest: setup-build
	@cluster-tests/tools/setup.sh nextest

setup-lint: setup-build
	@cluster-tests/tools/setup.sh lint

# Cargo's options for the packages and features of a profile.
packages = $(shell cluster-tests/tools/packages.sh $(1))

build: setup-build ## build everything, tests included, lightly optimised
	$(CARGO) build --locked $(call packages,dev) --bins --tests

BUILD_TESTS = CARGO="$(CARGO)" cluster-tests/tools/build-tests.sh

# The same build, and all that its tests need.
build-tests: setup-build
	@$(BUILD_TESTS) dev

# The part of it that `make jepsen` runs. Without a test target, cargo would give the dependencies other features.
build-jepsen: setup-build
	@$(BUILD_TESTS) dev --bin warren-tested --bin warren-jepsen --test harness

BUILD_RELEASE = ROCKSDB_LIB_DIR="$(ROCKSDB_COMPILED)" $(CARGO) build --locked --release

release: setup-release ## build the warren binary, optimised
	$(BUILD_RELEASE) -p warren

# Built apart, so that the features which it asks of shared dependencies do not get into the broker.
release-jepsen: release
	$(BUILD_RELEASE) -p warren-jepsen

install: ## install warren, RabbitMQ's names for it, warren-jepsen, and completion for shells (PREFIX, DESTDIR)
	@mkdir -p "$(DESTDIR)$(PREFIX)"/{bin,share} 2>/dev/null && [ -w "$(DESTDIR)$(PREFIX)/bin" ] && [ -w "$(DESTDIR)$(PREFIX)/share" ] || \
	  { echo 'cannot write to $(DESTDIR)$(PREFIX): run "sudo make install", or "make install PREFIX=$$HOME/.local"' >&2; exit 1; }
	@$(AS_BUILDER) $(MAKE) --no-print-directory release-jepsen
	node/packaging/install.sh $(CARGO_TARGET_DIR)/release/warren "$(DESTDIR)$(PREFIX)"
	$(STRIP) "$(DESTDIR)$(PREFIX)"/bin/warren{,-jepsen}

dist: release-jepsen ## a tarball, a Debian package and an RPM with the stripped binaries, in dist/ (GLIBC)
	@cluster-tests/tools/setup.sh dist
	@node/packaging/dist.sh $(CARGO_TARGET_DIR)/release/warren dist

docs: ## the manual as a web site with search, with its links checked
	@cluster-tests/tools/setup.sh docs
	@node/packaging/manual/build.sh $(CARGO_TARGET_DIR)/manual

.PHONY: screenshots
screenshots: setup-clients setup-browser build ## renew the manual's pictures of the web UI and of the harness's report
	NODE_PATH=$(WARREN_TEST_ENV)/node/node_modules node cluster-tests/clients/node/screenshots.js $(CARGO_TARGET_DIR)/debug docs/images

sbom: ## a bill of materials in dist/; needs Syft
	@node/packaging/sbom.sh dist

# BINARY packs a binary that exists instead of compiling one in a container.
image: ## the container image, with Docker, Podman or buildah (IMAGE, BASE, BUILDER, PLATFORM, BINARY, RABBITMQADMIN, ENGINE)
	@node/packaging/image.sh $(if $(BINARY),"$(BINARY)")

run: setup-build ## three unoptimised nodes on loopback for a trial, until Ctrl-C
	@CARGO="$(CARGO)" cluster-tests/tools/trial.sh

QUEUES ?= 20000
BINDINGS ?= 100000
CLIENTS ?= 20

migration-demo: setup-clients release ## migrate three local nodes from the legacy store under load (QUEUES, BINDINGS, CLIENTS)
	@cluster-tests/tools/migration-demo.sh $(CARGO_TARGET_DIR)/release/warren $(QUEUES) $(BINDINGS) $(CLIENTS)

check: setup-nextest lint ## lint, unit and property tests: starts no cluster
	@cluster-tests/tools/run-tests.sh --quick

# The build that `make test` extends: trial is that of `make run`, and dev that of `make build`.
TEST_PROFILE ?= trial
# nextest runs no doctests, so cargo does.
doctests = $(CARGO) test --quiet --locked --profile $(1) $(call packages,$(1)) --doc

test: setup-build ## unit tests, and real clients of every protocol and queue type, on the build of make run (TEST_PROFILE)
	@$(BUILD_TESTS) $(TEST_PROFILE)
	$(call doctests,$(TEST_PROFILE))
	@WARREN_TEST_PROFILE=$(TEST_PROFILE) cluster-tests/tools/run-tests.sh --fast
	@echo '"make test-slow" runs the simulations, and the tests of scale, memory and long scenarios.'

test-slow: build-tests ## the simulations, and the tests of scale, memory and long scenarios
	@cluster-tests/tools/run-tests.sh --slow

test-all: build-tests ## test and test-slow in one run, with one summary
	$(call doctests,dev)
	@cluster-tests/tools/run-tests.sh

test-times: ## the slowest tests of the last run (COUNT)
	@cluster-tests/tools/test-times.sh $(COUNT)

test-full: build-tests ## every test with new seeds, more rounds and at scale: hours (SEED repeats a run; SHORT=1, STEPS)
	@SHORT="$(SHORT)" STEPS="$(STEPS)" cluster-tests/tools/test-full.sh $(SEED)

test-hosts: $(if $(BINARY),,release) ## the package under systemd, the image under Docker, the chart under a kubelet, the alerts in Prometheus (BINARY, OLD_BIN, STEPS, GUEST=1)
	@cluster-tests/tools/setup.sh hosts
	@cluster-tests/deploy/hosts/run.sh "$(or $(BINARY),$(CARGO_TARGET_DIR)/release/warren)" $(ALLOW_SKIPS)

clippy = $(CARGO) clippy --locked --workspace $(1) --features warren/tested,libfuzzer -- -D warnings

lint: setup-lint ## formatting, clippy, ruff, mypy, shellcheck, eslint, tsc, licences and sources of dependencies
	$(CARGO) fmt --all --check
	@cluster-tests/lint/scripts.sh
	$(CARGO) deny --log-level error check licenses bans sources
	$(call clippy,--all-targets)

# CI runs this beside Jepsen: clippy on two tests and the libraries below them. Naming a test gives the dependencies the
# features that they have with --all-targets, so `make lint` reuses the result.
lint-libraries: setup-build
	$(call clippy,--test seeds --test harness)

lint-shipped: setup-lint ## clippy on the program without its test features
	$(CARGO) clippy --locked --workspace --exclude warren-broker-sim --bin warren --test command_line -- -D warnings

advisories: setup-lint ## check the dependencies for security advisories (needs the network)
	$(CARGO) deny --locked check advisories

rustdoc: setup-build ## build the crates' API documentation, with warnings denied
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --workspace --lib --no-deps --features warren/tested

fuzz: setup-build ## fuzz each parser for ten minutes (SECONDS, JOBS, TARGETS)
	@cluster-tests/tools/fuzz.sh $(or $(SECONDS),600) $(or $(JOBS),$$(nproc)) '$(TARGETS)'

differential: setup-clients build ## compare with RabbitMQ 4.2.5 on generated programs (PROGRAMS, SEED, MINUTES)
	WARREN_TEST_PROGRAMS=$(or $(PROGRAMS),2000) WARREN_TEST_SEED=$(or $(SEED),1) WARREN_TEST_SECONDS=$$((60 * $(or $(MINUTES),60))) \
	  $(CARGO) test --locked --workspace --features warren/tested --test clusters -- --ignored --nocapture protocols::differential::rabbitmq

SIMULATE = $(CARGO_TARGET_DIR)/debug/warren-broker-sim

simulate: build ## simulate whole clusters, half of them with a standby, under new seeds for ten minutes (MINUTES), or replay one with its trace (SEED)
	@$(SIMULATE) $(if $(SEED),run $(SEED) --trace,sweep --mixed --minutes $(or $(MINUTES),10))

bench: release ## throughput and latency of one node and of three, printed
	@cluster-tests/bench/run.sh $(CARGO_TARGET_DIR)/release/warren

figures: release ## measure beside RabbitMQ for about an hour, and rewrite docs/reference/performance.md (raw results in bench-results/)
	@cluster-tests/bench/figures/figures.sh $(CARGO_TARGET_DIR)/release/warren

JEPSEN = $(CARGO_TARGET_DIR)/debug/warren-jepsen
JEPSEN_RUN = $(JEPSEN) test-all --bin $(CARGO_TARGET_DIR)/debug/warren-tested --store $(or $(JEPSEN_STORE),store)
# Status 77 means that runs were skipped and none failed, as is expected without root.
ALLOW_SKIPS = || [[ $$? = 77 && $$EUID != 0 ]]

jepsen: setup-jepsen build ## break real clusters on purpose for some minutes, and judge what clients saw (results in store/)
	$(JEPSEN) self-test
	$(JEPSEN_RUN) --set ci --seed $(JEPSEN_SEED) --jobs $(JEPSEN_JOBS) $(ALLOW_SKIPS)

jepsen-full: JEPSEN_JOBS = 1
jepsen-full: setup-jepsen build ## every workload with its faults and with all of them, and every negative control: hours (PART, TIME_LIMIT)
	$(JEPSEN) self-test
	$(JEPSEN_RUN) --set negative --jobs $(JEPSEN_JOBS) $(PART:%=--part %)
	$(JEPSEN_RUN) --set nightly --jobs $(JEPSEN_JOBS) $(PART:%=--part %) $(TIME_LIMIT:%=--time-limit %)

jepsen-upgrade: setup-jepsen build ## upgrade three and five loaded nodes from the previous release, which is built unless OLD_BIN names it
	@jepsen/upgrade.sh $(CARGO_TARGET_DIR)/debug $(OLD_BIN)
