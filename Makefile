# `make help` lists the targets with their ## comments, under the ##@ headings.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
# Suites that ran at the same time would starve each other's servers.
.NOTPARALLEL:
MAKEFLAGS += --no-builtin-rules

BIN := $(CURDIR)/.cache/bin
ARCH := $(shell go env GOARCH)
# The version of ShellCheck is that of Debian 13, on which CI runs.
SHELLCHECK := 0.10.0
# The version is the number in the file VERSION and, in a checkout, the commit. Git tags are ignored, because a clone may
# lack them.
RELEASE := $(shell cat VERSION)
COMMIT := $(shell git describe --always --dirty --exclude='*' 2>/dev/null | sed 's/^/+/')
VERSION := v$(RELEASE)$(COMMIT)
# The version comes from -ldflags: the go command's own stamping fails in a checkout that belongs to another user.
# With -trimpath, the checkouts of CI share a build cache. Without it, make shares the cache of `CGO_ENABLED=0 go test`.
export GOFLAGS := -buildvcs=false $(if $(filter true,$(CI)),-trimpath)
# Every build omits cgo, as a release does. Only the race detector needs cgo.
export CGO_ENABLED := 0
# buf must find the pinned plugins first.
export PATH := $(BIN):$(PATH)

RUN_SUITE := .cache/bin/gotestsum --format-hide-empty-pkg --ignore-non-json-output-lines --raw-command -- ops/test/suites.sh
# These run system tests with the binary of `make build` or `make binaries`.
TEST_BIN := env MORTISE_BIN=$(CURDIR)/bin/mortise go test -tags system -count=1 -v
TEST_DIST := env MORTISE_BIN=$(CURDIR)/dist/mortise-linux-$(ARCH) go test -tags system -count=1 -v

# Defaults that the command line can override.
DURATION := 0
UNIT := unit$(if $(filter 1,$(RACE)),-race)
bench-features: FEATURES := all
bench-features: INTERFACES := all
bench-features: SEED := 1
PLATFORMS := linux/amd64 linux/arm64 darwin/amd64 darwin/arm64

##@ Build and run
.PHONY: help build run demo site site-serve generate tools clean

help: ## Show this text
	@awk -F ':.*## ' '/^##@/ { print "\n" substr($$0, 5) } /^[a-z0-9-]+:.*## / { printf "  %-14s %s\n", $$1, $$2 }' Makefile

build: ## Build the binary into bin/mortise
	go build -ldflags '-X main.version=$(VERSION)' -o bin/mortise ./ops/mortise

run: build ## Run a three-node cluster in one process: gRPC on 127.0.0.1:7420, HTTP and the console on 7421
	bin/mortise dev

demo: build ## Show fencing: pause a lock holder past its lease and see its write rejected
	go build -o bin/ ./ops/examples/payout
	@ops/examples/payout/demo.sh

site: site-tools ## Build the documentation site with its references, and check its links and layout
	ops/site/build.sh

site-serve: site ## Build the site and serve it on http://127.0.0.1:7480/mortise/
	python3 -m http.server --bind 127.0.0.1 --directory ops/site/.build/html 7480

generate: $(BIN)/.tools $(BIN)/.buf ## Regenerate the code that comes from .proto files and from go:generate lines
	buf generate
	buf generate --template internal/proto/buf.gen.yaml
	go generate ./...

tools: system-tools lint-tools ## Install the pinned tools into the checkout and, as root, the missing Debian packages

clean: ## Remove build outputs, cached tools and the results of tests
	rm -rf bin dist .cache sdk/typescript/node_modules sdk/typescript/dist ops/site/node_modules ops/site/.build \
	  ops/test/browser/issuer/node_modules

##@ Test (see CONTRIBUTING.md)
.PHONY: test lint lint-files check qualify search test-suite test-system sim

test: build test-tools ## While you work: unit tests, 20 simulated clusters and a real one; RACE=1 adds the race detector
	$(RUN_SUITE) $(UNIT)

lint: test-tools lint-tools ## Check the code, the protocols, the generated files and the documents
	$(RUN_SUITE) lint

lint-files: linters ## Run only the linters and type checkers, on FILES (all), whose paths start at the root
	go test -tags system -count=1 ./ops/test/lint -run '^TestToolLinters$$' -args -files '$(FILES)'

check: UNIT := unit-gate
check: check-deps test test-pure lint test-sdks test-sim-smoke test-smoke ## Before you push: the gate, which CI runs on every change

qualify: build tools $(BIN)/runner ## Run the required tests on one commit, or SUITES; continues after an interruption (needs root)
	@$(BIN)/runner -suites '$(SUITES)' qualify

search: build system-tools $(BIN)/runner ## Run new seeds, fuzzers and long tests, or SUITES, until stopped or for DURATION (needs root)
	@$(BIN)/runner -suites '$(SUITES)' -duration '$(DURATION)' search

test-suite: build system-tools ## Run one SUITE of ops/test/suites.sh, such as SUITE=chaos
	$(RUN_SUITE) '$(SUITE)'

test-system: build system-tools ## Run the system tests that match RUN, such as RUN=TestHolderKilled, with their flags in ARGS
	$(if $(value RUN),,$(error set RUN to the name of a test, as in `make test-system RUN=TestHolderKilled`))
	packages=$$(ops/test/packages.sh '$(value RUN)') && \
	  $(TEST_BIN) -p 1 -timeout 0 $$packages -run '$(value RUN)' -args $(ARGS)

sim: ## Simulate SEEDS (1000) clusters with faults, from seed FIRST (random), in JOBS processes
	@ops/test/sim/seeds.sh $(ARGS)

# The other suites of the gate have targets so that .ci/run can run two suites at once.
.PHONY: test-pure test-sdks test-sim-smoke test-smoke

test-pure: test-tools
	$(RUN_SUITE) unit-pure

test-sdks: check-deps build test-tools sdk-tools
	$(RUN_SUITE) sdks

test-sim-smoke: test-tools
	$(RUN_SUITE) sim-smoke

test-smoke: build test-tools
	$(RUN_SUITE) smoke

##@ Measure speed on an idle machine (see ops/bench/README.md)
.PHONY: bench bench-docs bench-features

bench: build $(BIN)/etcd $(BIN)/bench ## Compare with etcd, ZooKeeper, Redis and PostgreSQL in ROWS (30 min); see ARGS=-h
	@ops/tools/deps.sh bench
	@$(BIN)/bench -rows '$(ROWS)' $(ARGS)

bench-docs: $(BIN)/bench ## Publish the results of `make bench ROWS=all` in docs/reference/benchmarks
	@$(BIN)/bench -docs docs/reference $(ARGS)

bench-features: build system-tools ## Measure FEATURES (all) through INTERFACES (all) with SEED (15 min); ARGS=-publish updates the docs
	@$(TEST_BIN) -timeout 0 ./ops/test/conformance -run '^TestFeatures$$' \
	  -args -features '$(FEATURES)' -interfaces '$(INTERFACES)' -feature-seed '$(SEED)' $(ARGS)

##@ Release (see RELEASING.md)
.PHONY: binaries release release-test deploy-check kube-test baselines

binaries: ## Build static binaries for PLATFORMS (Linux and macOS, amd64 and arm64) into dist/
	ops/deploy/binaries.sh $(VERSION) $(PLATFORMS)

release: ## Build the binaries, image, chart, SDKs and test servers from HEAD into dist/ (needs Linux)
	ops/deploy/tools.sh release ops/deploy/release/build.sh $(PLATFORMS)

release-test: registries release ## Publish those artifacts to local registries and use them, in the tests matching RUN (all)
	ops/deploy/tools.sh release-test $(TEST_DIST) -timeout 45m ./ops/test/release -run '$(RUN)'

deploy-check: $(BIN)/statefulset ## Validate ops/deploy with the real tools, and run the processes that it describes (needs root)
	ops/deploy/tools.sh deploy
	$(MAKE) binaries PLATFORMS=linux/$(ARCH)
	ops/deploy/tools.sh deploy $(TEST_DIST) -timeout 20m ./ops/test/deploy

kube-test: $(BIN)/.pip ## Test the image and chart under a real kubelet, in the steps matching RUN (needs root, cgroups v1)
	ops/deploy/tools.sh kube
	$(MAKE) release PLATFORMS=linux/$(ARCH)
	ops/deploy/tools.sh kube $(TEST_DIST) -timeout 60m ./ops/test/kube -run '$(RUN)' \
	  -exec '$(CURDIR)/ops/test/kube/kubernetes.sh $(CURDIR)/dist/mortise-$(RELEASE)-image-$(ARCH).tar'

baselines: $(BIN)/.tools $(BIN)/.buf ## Add this version's protocols, Go API and data, with which later builds must be compatible
	go test -tags system -count=1 ./ops/test/lint -run '^TestTool(GoAPI|BufBreaking)$$' -args -baselines
	go test -tags system -count=1 ./ops/test/upgrade -run '^TestRecordedData$$' -args -baselines
	go test -tags system -count=1 ./ops/test/replay -run '^TestRecord$$' -args -baselines

# The remaining targets are prerequisites of those above. The Go tools are pinned by the modules under ops/tools.
.PHONY: deps check-deps lint-deps site-deps test-tools lint-tools linters sdk-tools system-tools site-tools registries
.PHONY: $(BIN)/bench $(BIN)/runner

deps:
	@ops/tools/deps.sh all

check-deps:
	@ops/tools/deps.sh check

lint-deps:
	@ops/tools/deps.sh lint

site-deps:
	@ops/tools/deps.sh site

test-tools: $(BIN)/.gotestsum

lint-tools: $(BIN)/.tools $(BIN)/.buf $(BIN)/.actionlint linters

linters: lint-deps $(BIN)/.lint $(BIN)/.pmd $(BIN)/.shellcheck-$(SHELLCHECK) sdk-tools

sdk-tools: $(BIN)/.npm $(BIN)/.pip

system-tools: deps test-tools $(BIN)/.tools $(BIN)/.dotnet $(BIN)/.stores $(BIN)/.stores-pip $(BIN)/.mysql sdk-tools \
  $(BIN)/.issuer

site-tools: site-deps $(BIN)/.npm $(BIN)/.site-pip ops/site/node_modules/.package-lock.json

registries: $(BIN)/.registries
	ops/deploy/tools.sh release-test

# Omitting the debug information with -w shortens the link.
$(BIN)/.tools: ops/tools/go.mod ops/tools/go.sum
	GOBIN=$(BIN) go install -C ops/tools -ldflags=-w tool
	@touch $@

$(BIN)/.%: ops/tools/%/go.mod ops/tools/%/go.sum
	GOBIN=$(BIN) go install -C ops/tools/$* -ldflags=-w tool
	@touch $@

# Without npm or Python, the tests that need them are skipped.
$(BIN)/.npm: sdk/typescript/package-lock.json
	@mkdir -p $(BIN)
	if command -v npm >/dev/null; then cd sdk/typescript && npm ci --prefer-offline --no-audit --no-fund --ignore-scripts && touch $@; fi

$(BIN)/.issuer: ops/test/browser/issuer/package-lock.json
	@mkdir -p $(BIN)
	if command -v npm >/dev/null; then cd $(<D) && npm ci --prefer-offline --no-audit --no-fund --ignore-scripts && touch $@; fi

$(BIN)/.pip: sdk/python/requirements-dev.txt
	@mkdir -p $(BIN)
	if python3 -c 'import ensurepip'; then python3 -m venv --clear .cache/python && \
	  .cache/python/bin/pip install -q --disable-pip-version-check --no-compile -r $< && touch $@; fi

$(BIN)/.pmd: ops/tools/pmd/pom.xml ops/tools/pmd/Pmd.java
	@mkdir -p $(BIN)
	rm -rf .cache/pmd
	if command -v mvn >/dev/null; then \
	  mvn --batch-mode --quiet -f $< dependency:copy-dependencies -DoutputDirectory=$(CURDIR)/.cache/pmd && \
	  javac -cp '.cache/pmd/*' -d .cache/pmd ops/tools/pmd/Pmd.java && touch $@; fi

# Without micromamba, the linter is the system's ShellCheck, which lint-deps installs.
$(BIN)/.shellcheck-$(SHELLCHECK):
	@mkdir -p $(BIN)
	rm -f $(BIN)/shellcheck
	if command -v micromamba >/dev/null; then \
	  micromamba create -y -q -p $(CURDIR)/.cache/shellcheck -c conda-forge shellcheck=$(SHELLCHECK) && \
	  ln -s ../shellcheck/bin/shellcheck $(BIN) && touch $@; \
	elif system=$$(command -v shellcheck); then ln -s "$$system" $(BIN); fi

# Without micromamba, the test of the C# program needs .NET 10 on the PATH, or is skipped.
$(BIN)/.dotnet:
	@mkdir -p $(BIN)
	if command -v micromamba >/dev/null; then micromamba create -y -q -p $(CURDIR)/.cache/dotnet -c conda-forge dotnet-sdk=10 && touch $@; fi

# Debian has only MariaDB. Without micromamba, the tests against MySQL are skipped.
$(BIN)/.mysql:
	@mkdir -p $(BIN)
	if command -v micromamba >/dev/null; then micromamba create -y -q -p $(CURDIR)/.cache/mysql -c conda-forge mysql-server=9 && touch $@; fi

# Without micromamba, the tests of ops/test/stores with MongoDB and SeaweedFS are skipped.
$(BIN)/.stores:
	@mkdir -p $(BIN)
	if command -v micromamba >/dev/null; then \
	  micromamba create -y -q -p $(CURDIR)/.cache/stores -c conda-forge mongodb=8.0 seaweedfs=4.18 && touch $@; fi

$(BIN)/.stores-pip: ops/test/stores/requirements.txt
	@mkdir -p $(BIN)
	if python3 -c 'import ensurepip'; then python3 -m venv --clear .cache/stores-python && \
	  .cache/stores-python/bin/pip install -q --disable-pip-version-check -r $< && touch $@; fi

# The Python and npm registries of `make release-test`. Debian provides the other two.
$(BIN)/.registries: ops/tools/registries/requirements.txt ops/tools/registries/package.json
	@mkdir -p $(BIN)
	python3 -m venv --clear .cache/registries
	.cache/registries/bin/pip install -q --disable-pip-version-check --no-compile -r $<
	cp ops/tools/registries/package.json .cache/registries
	cd .cache/registries && npm install --no-audit --no-fund --ignore-scripts
	@touch $@

$(BIN)/.site-pip: ops/site/requirements.txt
	@mkdir -p $(BIN)
	python3 -m venv --clear .cache/site-python
	.cache/site-python/bin/pip install -q --disable-pip-version-check --no-compile -r $<
	@touch $@

ops/site/node_modules/.package-lock.json: ops/site/package-lock.json
	cd ops/site && npm ci --prefer-offline --no-audit --no-fund --ignore-scripts

# etcd is built from its Go module, because the packaged versions are several releases old.
$(BIN)/etcd: ops/tools/etcd/go.mod ops/tools/etcd/go.sum
	go build -C ops/tools/etcd -ldflags=-w -o $@ go.etcd.io/etcd/server/v3
	@touch $@

$(BIN)/statefulset: $(wildcard ops/tools/statefulset/*)
	go build -C ops/tools/statefulset -ldflags=-w -o $@ .
	@touch $@

$(BIN)/bench:
	go build -C ops/bench -o $@ .

$(BIN)/runner:
	go build -o $@ ./ops/test/runner
