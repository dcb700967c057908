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
# The version is the number in the file VERSION and, in a checkout, the commit. Git tags are ignored, because a clone may
# lack them.
RELEASE := $(shell cat VERSION)
COMMIT := $(shell git describe --always --dirty --exclude='*' 2>/dev/null | sed 's/^/+/')
VERSION := v$(RELEASE)$(COMMIT)
# The version comes from -ldflags: the go command's own stamping fails in a checkout that belongs to another user.
# Without -trimpath, the build cache depends on the directory, so each clone or worktree would compile every package again.
export GOFLAGS := -buildvcs=false -trimpath
# buf must find the pinned plugins first.
export PATH := $(BIN):$(PATH)

# SUITE runs a suite of ops/test/suites.sh. The other two run tests with the binary of `make build` or `make binaries`.
SUITE := .cache/bin/gotestsum --format-hide-empty-pkg --raw-command -- ops/test/suites.sh
TEST_BIN := env MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v
TEST_DIST := env MORTISE_BIN=$(CURDIR)/dist/mortise-linux-$(ARCH) go test -count=1 -v

# Defaults that the command line can override.
CLIENTS := 120
CLONES := 1000
DURATION := 5m
FUZZTIME := 20s
PLATFORMS := linux/amd64 linux/arm64 darwin/amd64 darwin/arm64
WAITERS := 10000

##@ Build and run
.PHONY: help build run demo site site-serve generate fmt deps tools clean

help: ## Show this text
	@awk -F ':.*## ' '/^##@/ { print "\n" substr($$0, 5) } /^[a-z0-9-]+:.*## / { printf "  %-14s %s\n", $$1, $$2 }' Makefile

build: ## Build the binary into bin/mortise
	go build -ldflags '-X main.version=$(VERSION)' -o bin/mortise ./ops/mortise

# Like a release, these builds omit cgo. With it, Pebble compiles zstd from C, which adds over a minute to the first build.
run demo: export CGO_ENABLED := 0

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
	go generate ./...

fmt: ## Format all Go files that are not generated
	git ls-files -co --exclude-standard '*.go' ':!*.pb.go' | xargs gofmt -w

deps: ## Install the missing Debian packages of all tests; without root, list them
	@ops/tools/deps.sh all

tools: test-tools lint-tools sdk-tools ## Install the pinned tools into the checkout

clean: ## Remove build outputs and cached tools
	rm -rf bin dist .cache sdk/typescript/node_modules sdk/typescript/dist ops/site/node_modules ops/site/.build

##@ Test a change
.PHONY: test check test-all

test: build test-tools ## While you work: unit tests, 20 simulated clusters and a real one; RACE=1 adds the race detector
	$(SUITE) $@

ifneq ($(filter check test-all,$(MAKECMDGOALS)),)
export RACE := 1
endif
check: check-deps test lint test-sdks test-sim-smoke test-smoke ## Before you push: the gate, which CI runs on every change

test-all: check test-sim test-builds test-servers test-clients site ## Before you resolve an issue: all suites (skips some tests without root)

##@ The suites of `make check`, after `make test RACE=1`
.PHONY: lint test-sdks test-sim-smoke test-smoke

lint: test-tools lint-tools ## golangci-lint, buf, actionlint, the house rules, generated code and documents
	$(SUITE) $@

test-sdks: check-deps build test-tools sdk-tools ## Each SDK's own tests, with real servers and databases
	$(SUITE) $@

test-sim-smoke: test-tools ## A simulated overload, simulated failures and a few mutants
	$(SUITE) $@

test-smoke: build test-tools ## Power losses, and the end-to-end tests that cover most
	$(SUITE) $@

##@ The suites that `make test-all` adds
.PHONY: test-sim test-builds test-servers test-clients

test-sim: deps test-tools ## The simulator's scenarios and 200 seeds, the placement simulator, and the protocol model
	$(SUITE) $@

test-builds: build test-tools ## Other platforms, the Go SDK's oldest requirements, and unit tests without the race detector
	CGO_ENABLED=0 GOOS=darwin GOARCH=arm64 go build -o /dev/null ./ops/mortise
	CGO_ENABLED=0 GOOS=linux GOARCH=arm64 go build -o /dev/null ./ops/mortise
	CGO_ENABLED=0 GOOS=windows GOARCH=amd64 go build github.com/mortise-lock/mortise/sdk/...
	$(SUITE) $@

test-servers: deps build test-tools $(BIN)/.tools sdk-tools ## The other end-to-end tests, the web console, and faults of disks and networks
	$(SUITE) $@

test-clients: deps build test-tools sdk-tools ## All SDKs under faults, and the adapters for ShedLock, Spring and client-go
	$(SUITE) $@

##@ Search for bugs with new seeds
.PHONY: sim sim-mutants chaos power-loss fuzz fuzz-gateway

sim: ## Simulate SEEDS (1000) clusters with faults, from seed FIRST (random), in JOBS processes
	@ops/test/sim/seeds.sh $(ARGS)

sim-mutants: ## Check that the simulator detects each mutant (or those matching MUTANT) within 2,000 seeds
	go test -count=1 -v -timeout 0 ./ops/test/mutants -run 'TestMutants/($(MUTANT))' -args -seeds 2000

chaos: build ## Inject faults into real processes for DURATION (5m); ARGS=-tls enables TLS (needs root)
	$(TEST_BIN) -timeout 0 ./ops/test/chaos -args -seed 0 -duration $(DURATION) $(ARGS)

power-loss: ## Cut the power of all nodes under load CLONES (1000) times, and verify the surviving data
	go test -count=1 -v -timeout 0 ./ops/test/crash -run '^TestPowerLoss$$' -args -clones $(CLONES) -seed 0 $(ARGS)

fuzz: ## Run every fuzz target for FUZZTIME (20s each)
	@ops/test/fuzz.sh $(FUZZTIME)

# `go test -fuzz` would instrument all dependencies, whose counters take longer to scan than an input takes to run.
fuzz-gateway: ## Run the stateful fuzzer of the gateway core for FUZZTIME
	go test -c -o $(BIN)/gatewayfuzz.test -gcflags='./gateway/core/...=-d=libfuzzer' ./ops/test/gatewayfuzz
	cd ops/test/gatewayfuzz && GOGC=800 $(BIN)/gatewayfuzz.test -test.run '^$$' -test.fuzz FuzzGateway \
	  -test.fuzztime $(FUZZTIME) -test.fuzzminimizetime 10x -test.fuzzcachedir $(CURDIR)/.cache/fuzz

##@ Run selected or long tests of real processes
.PHONY: e2e conformance links packet-loss unattended upgrade-test

e2e: build ## The end-to-end tests matching RUN (all); ARGS=-long runs their long forms
	packages=$$(ops/test/e2e/packages.sh '$(RUN)') && \
	  $(TEST_BIN) -p 1 -timeout 180m $$packages -run '$(RUN)' -args $(ARGS)

conformance: build sdk-tools ## The tests of all SDKs matching RUN (all); ARGS=-rounds=10000 adds interrupts (needs root)
	$(TEST_BIN) -timeout 60m ./ops/test/conformance -run '$(RUN)' -args -ttl 10s $(ARGS)

links: build sdk-tools ## All SDKs while each link is cut, or the cases of RUN=5-nodes/both-ways/n1-n2 (needs root)
	$(TEST_BIN) -timeout 0 ./ops/test/conformance -run '^TestLinks$$/$(RUN)' -args -all-links

unattended: build ## Replace hosts ten times, 45 s apart, without an admin and without losing a hold
	$(TEST_BIN) -timeout 20m ./ops/test/e2e/membership -run '^TestUnattendedReplacement$$' -args -long

packet-loss: build ## Ten clusters whose home region loses 30% of its packets; ARGS=-loss.nodes=3 for five voters (needs root)
	$(TEST_BIN) -timeout 30m -parallel 5 ./ops/test/e2e/regions -run '^TestLossyHomeRegion$$' -args -loss.runs 10 $(ARGS)

upgrade-test: build ## Upgrade a cluster under load to a build with a new log command, roll it back, and finalize
	$(TEST_BIN) -timeout 20m ./ops/test/e2e/membership -run '^TestFleetUpgrade$$' -args -upgrade

##@ Test scale and measure speed on an idle machine (see ops/test/SCENARIOS.md and ops/bench/README.md)
.PHONY: fleet sim-scale sdk-overload sdk-scale sdk-waiters security-cost placement-sim bench bench-docs

fleet: build ## The fleet scenarios that begin with RUN (all), sized by the cores; ARGS=-full for the full size
	$(TEST_BIN) -timeout 0 ./ops/test/e2e/fleet -run '^TestFleet$(RUN)' -args -fleet $(ARGS)

sim-scale: ## The simulated scale scenarios that begin with RUN (all)
	go test -count=1 -v -timeout 0 ./ops/test/sim -run '^TestScale$(RUN)' -args -scale $(ARGS)

sdk-overload: build sdk-tools ## Offer three times the sustainable rate with each SDK for two minutes (needs root)
	$(TEST_BIN) -timeout 0 ./ops/test/conformance -run '^TestOverload$$' -args -overload 2m $(ARGS)

sdk-scale: build sdk-tools ## Check that CLIENTS (120) clients of the HTTP SDKs keep 1,667 locks each for DURATION (5m)
	$(TEST_BIN) -timeout 0 ./ops/test/conformance -run '^TestFleetOfClients$$' \
	  -args -clients $(CLIENTS) -duration $(DURATION) $(ARGS)

sdk-waiters: build sdk-tools ## Check that WAITERS (10,000) waiters of the HTTP SDKs write nothing to the log for DURATION
	$(TEST_BIN) -timeout 0 ./ops/test/conformance -run '^TestFleetOfWaiters$$' \
	  -args -waiters $(WAITERS) -duration $(DURATION) $(ARGS)

security-cost: build ## Compare throughput with and without TLS and a policy; ARGS go to mortise bench pairs
	$(TEST_BIN) -timeout 0 ./ops/test/e2e/security -run '^TestFleetSecurityCost$$' \
	  -args -security-cost '--workers 256 --duration 10s $(ARGS)'

placement-sim: ## Compare the planner with no balancing and a greedy policy on modeled clusters
	go test -count=1 -v -timeout 0 ./ops/test/placementsim -run '^$$' -bench '^Benchmark(Policies|Pass)$$'

bench: build $(BIN)/etcd $(BIN)/bench ## Compare with etcd, ZooKeeper, Redis and PostgreSQL in ROWS (25 min); see ARGS=-h
	@ops/tools/deps.sh bench
	@$(BIN)/bench -rows '$(ROWS)' $(ARGS)

bench-docs: $(BIN)/bench ## Publish the results of `make bench ROWS=all` in docs/reference/benchmarks
	@$(BIN)/bench -docs docs/reference $(ARGS)

##@ Release (see CONTRIBUTING.md)
.PHONY: binaries release release-test deploy-check kube-test baselines soak

binaries: ## Build static binaries for PLATFORMS (Linux and macOS, amd64 and arm64) into dist/
	ops/deploy/binaries.sh $(VERSION) $(PLATFORMS)

release: ## Build the binaries, image, chart, SDKs and test servers from HEAD into dist/ (needs Linux)
	ops/deploy/tools.sh release ops/deploy/release/build.sh $(PLATFORMS)

release-test: registries release ## Publish those artifacts to local registries and use them, in the tests matching RUN (all)
	ops/deploy/tools.sh release-test $(TEST_DIST) -timeout 45m ./ops/test/release -run '$(RUN)'

deploy-check: ## Validate ops/deploy with the real tools, and run the processes that it describes (needs root)
	ops/deploy/tools.sh deploy
	$(MAKE) binaries PLATFORMS=linux/$(ARCH)
	ops/deploy/tools.sh deploy $(TEST_DIST) -timeout 20m ./ops/test/deploy

kube-test: $(BIN)/.pip ## Test the image and chart under a real kubelet, in the steps matching RUN (needs root, cgroups v1)
	ops/deploy/tools.sh kube
	$(MAKE) release PLATFORMS=linux/$(ARCH)
	ops/deploy/tools.sh kube $(TEST_DIST) -timeout 60m ./ops/test/kube -run '$(RUN)' \
	  -exec '$(CURDIR)/ops/test/kube/kubernetes.sh $(CURDIR)/dist/mortise-$(RELEASE)-image-$(ARCH).tar'

baselines: $(BIN)/.buf ## Rewrite the protocols, Go API and data directory with which later builds must be compatible
	go test -count=1 ./ops/test/lint -run '^Test(GoAPI|ToolBufBreaking)$$' -args -baselines
	go test -count=1 ./ops/test/e2e/failures -run '^TestBaselineDataDirectory$$' -args -baselines

soak: deps ## Run the long tests, or those in PARTS, on one commit; takes hours, and resumes (needs root)
	@ops/test/soak.sh

# The remaining targets are prerequisites of those above. The Go tools are pinned by the modules under ops/tools.
.PHONY: check-deps site-deps test-tools lint-tools sdk-tools site-tools registries $(BIN)/bench

check-deps:
	@ops/tools/deps.sh check

site-deps:
	@ops/tools/deps.sh site

test-tools: $(BIN)/.gotestsum

lint-tools: $(BIN)/.tools $(BIN)/.buf $(BIN)/.lint $(BIN)/.actionlint

sdk-tools: $(BIN)/.npm $(BIN)/.pip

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

$(BIN)/.pip: sdk/python/requirements-dev.txt
	@mkdir -p $(BIN)
	if python3 -c 'import ensurepip'; then python3 -m venv --clear .cache/python && \
	  .cache/python/bin/pip install -q --disable-pip-version-check --no-compile -r $< && touch $@; fi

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
	CGO_ENABLED=0 go build -C ops/tools/etcd -ldflags=-w -o $@ go.etcd.io/etcd/server/v3
	@touch $@

$(BIN)/bench:
	go build -C ops/bench -o $@ .
