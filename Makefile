# `make help` lists the targets with their ## comments. A test checks that every target has one.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
MAKEFLAGS += --no-builtin-rules

# Tools are pinned in separate modules, so that SDK users do not inherit their dependencies.
BIN := $(CURDIR)/.cache/bin
VERSION := $(shell git describe --tags --always --dirty 2>/dev/null || echo unknown)
# The version comes from -ldflags: the go command's own stamping fails in a
# checkout that belongs to another user.
export GOFLAGS := -buildvcs=false
# The race detector needs cgo, which also builds zstd from C; -O0 cuts that build to a third.
# Without a C compiler the tests run without the detector, which `make deps` reports.
RACE = $(if $(shell command -v gcc),CGO_ENABLED=1 CGO_CFLAGS=-O0 go test -race,go test) -parallel 4
# buf must find the pinned plugins first.
export PATH := $(BIN):$(PATH)

# Timeouts per `go test` run. A timeout prints all goroutine stacks.
UNIT_TIMEOUT := 8m
E2E_TIMEOUT := 20m
FUZZTIME := 20s
# Packages tested without the race detector, which would add minutes. They are single-threaded,
# except ops/test/crash, whose node code is race-tested in node/host.
SERIAL := ./gateway/core ./node/worker ./ops/test/checker ./ops/test/crash ./ops/test/model ./ops/test/placementsim ./sdk/core ./sdk/fence
# Pattern of all packages excluded from the race run: SERIAL, lint, the examples and the system tests.
APART := /ops/(demo|examples/.*|test/(lint|mutants|browser|deploy|e2e|chaos|conformance|sim|wan))$$|$(subst $() ,|,$(patsubst ./%,/%$$,$(SERIAL)))
# Duration of fault injection in `make chaos`.
DURATION := 5m
# `make test` simulates this many seeds, from 0, on the CPU time that the end-to-end tests leave idle.
TEST_SEEDS := 200
# Property tests draw a random seed unless this is set.
test unit: export RAPID_SEED := 1

.PHONY: help
help: ## Show this text
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  %-13s %s\n", $$1, $$2 }' $(MAKEFILE_LIST) | sort

.PHONY: build
build: ## Build the binary into bin/mortise
	@mkdir -p bin
	go build -ldflags '-X main.version=$(VERSION)' -o bin/mortise ./ops/mortise

.PHONY: cross
cross: ## Check that the binary compiles for darwin/arm64 and linux/arm64, and the SDK for Windows
	CGO_ENABLED=0 GOOS=darwin GOARCH=arm64 go build -o /dev/null ./ops/mortise
	CGO_ENABLED=0 GOOS=linux GOARCH=arm64 go build -o /dev/null ./ops/mortise
	CGO_ENABLED=0 GOOS=windows GOARCH=amd64 go build ./sdk/...

PLATFORMS := linux/amd64 linux/arm64 darwin/amd64 darwin/arm64
.PHONY: dist
dist: ## Build static binaries for PLATFORMS (Linux and macOS, amd64 and arm64) into dist/, with SHA256SUMS
	rm -rf dist
	for p in $(PLATFORMS); do CGO_ENABLED=0 GOOS=$${p%/*} GOARCH=$${p#*/} go build -trimpath \
	  -ldflags '-s -w -X main.version=$(VERSION)' -o dist/mortise-$${p/\//-} ./ops/mortise; done
	cd dist && $(if $(shell command -v sha256sum),sha256sum,shasum -a 256) mortise-* > SHA256SUMS

.PHONY: deploy-check
deploy-check: ## Validate ops/deploy with the real tools, and run the processes that it describes (needs root)
	@ops/deploy/tools.sh $(CURDIR)/.cache/deploy >/dev/null
	$(MAKE) dist PLATFORMS=linux/$$(go env GOARCH)
	PATH=$$(ops/deploy/tools.sh $(CURDIR)/.cache/deploy) MORTISE_BIN=$(CURDIR)/dist/mortise-linux-$$(go env GOARCH) \
	  go test -count=1 -v -timeout 20m ./ops/test/deploy

.PHONY: run
run: build ## Build and run a three-node cluster in one process: gRPC on 127.0.0.1:7420, HTTP and the console on 7421
	bin/mortise dev

.PHONY: demo
demo: build ## Show fencing: pause a lock holder past its lease and see its write rejected
	MORTISE_BIN=$(CURDIR)/bin/mortise go run ./ops/demo

.PHONY: test
test: deps tools build ## Run lint, unit tests with -race, the simulator and end-to-end tests
	( units=$$(go list ./... | grep -vE '$(APART)'); failed=0; \
	  go test -json -count=1 -timeout 30m ./ops/test/lint ./ops/test/mutants > $(BIN)/lint.json & lint=$$!; \
	  go test -json -timeout $(UNIT_TIMEOUT) $(SERIAL) || failed=1; \
	  $(subst go test,go test -json,$(RACE)) -timeout $(UNIT_TIMEOUT) -p 3 $$units || failed=1; \
	  wait $$lint || failed=1; cat $(BIN)/lint.json; \
	  nice -n 19 go test -json -count=1 -timeout 20m -skip '^TestScale' ./ops/test/sim -args -seeds $(TEST_SEEDS) > $(BIN)/sim.json & sim=$$!; \
	  MORTISE_BIN=$(CURDIR)/bin/mortise go test -json -count=1 -timeout $(E2E_TIMEOUT) -p 2 -parallel 4 -skip '^Test(Fleet|SlowIncident)' ./ops/test/e2e ./ops/test/browser ./ops/test/chaos ./ops/test/conformance ./ops/test/wan || failed=1; \
	  wait $$sim || failed=1; cat $(BIN)/sim.json; \
	  exit $$failed ) | go run ./ops/test/report

.PHONY: unit
unit: ## Unit tests only, with -race where there is concurrency
	go test -timeout $(UNIT_TIMEOUT) $(SERIAL)
	$(RACE) -timeout $(UNIT_TIMEOUT) $$(go list ./... | grep -vE '$(APART)')

.PHONY: e2e
e2e: build ## End-to-end tests only, with real processes; ARGS=-long runs the long forms
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v -timeout 180m ./ops/test/e2e -args $(ARGS)

.PHONY: upgrade-test
upgrade-test: build ## Upgrade a cluster under load to a build with a new log command, roll it back, and finalize
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v -timeout 20m ./ops/test/e2e -run '^TestFleetUpgrade$$' -args -upgrade

.PHONY: incidents
incidents: deps build ## Stage six incidents on real processes and resolve them with the runbook (needs root)
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v -timeout 10m ./ops/test/e2e -run '^Test(Slow)?Incident'

.PHONY: browser
browser: build ## Test the web console in headless Chromium
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v ./ops/test/browser

.PHONY: conformance
conformance: build $(BIN)/.npm ## Test the Go, Python and TypeScript SDKs as real processes under faults (needs root)
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v ./ops/test/conformance

.PHONY: links
links: build $(BIN)/.npm ## Check that all SDKs keep their locks while each link of 3 and 5 nodes is cut, in the cases matching RUN (needs root)
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v -timeout 0 -parallel 2 ./ops/test/conformance -run '^TestLinks$$/$(RUN)' -args -all-links

.PHONY: lint
lint: tools ## Run golangci-lint and buf, and check the import rules, generated code and documents
	go test -count=1 -timeout 30m ./ops/test/lint

.PHONY: generate
generate: tools ## Regenerate the code that comes from proto/ and from go:generate lines
	cd proto && buf generate
	go generate ./...

.PHONY: fmt
fmt: ## Format all Go files that are not generated
	gofmt -w $$(git ls-files -co --exclude-standard '*.go' | grep -v '\.pb\.go$$')

.PHONY: fuzz
fuzz: ## Run every fuzz target for FUZZTIME (20s each)
	@git grep -hoE --untracked -l '^func Fuzz' -- '*_test.go' | while read -r f; do \
	  grep -oE '^func Fuzz[A-Za-z0-9_]*' "$$f" | while read -r _ name; do \
	    echo "== $$name in $$(dirname "$$f")"; \
	    go test -run '^$$' -fuzz "^$$name\$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 10x "./$$(dirname "$$f")" </dev/null; \
	  done; \
	done

# Seeds are independent: one process per CPU.
SEEDS := 1000
FIRST := $(shell echo $$(( (RANDOM << 30 | RANDOM << 15 | RANDOM) & 0xfffffffffff )))
JOBS := $(shell nproc)
.PHONY: sim
sim: ## Simulate SEEDS (1000) cluster runs with faults, from seed FIRST (random), in JOBS processes
	@mkdir -p $(BIN)
	@go test -c -o $(BIN)/sim.test ./ops/test/sim
	@per=$$(( ($(SEEDS) + $(JOBS) - 1) / $(JOBS) )); left=$(SEEDS); first=$(FIRST); failed=0; pids=; \
	trap 'kill $$pids' INT TERM; \
	while [ $$left -gt 0 ]; do n=$$(( left < per ? left : per )); \
	  GOMAXPROCS=1 $(BIN)/sim.test -test.run '^TestSeeds$$' -test.timeout 0 -seeds $$n -first $$first $(ARGS) & \
	  pids="$$pids $$!"; left=$$(( left - n )); first=$$(( first + n )); done; \
	for p in $$pids; do wait $$p || failed=1; done; exit $$failed

.PHONY: chaos
chaos: build ## Inject faults into real processes for DURATION (5m) and check the client history (needs root)
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v -timeout 0 ./ops/test/chaos -args -seed 0 -duration $(DURATION) $(ARGS)

CLONES := 1000
.PHONY: power-loss
power-loss: ## Cut the power of all nodes under load CLONES (1000) times, and verify the surviving data
	go test -count=1 -v -timeout 0 ./ops/test/crash -run '^TestPowerLoss$$' -args -clones $(CLONES) -seed 0

.PHONY: soak
soak: deps ## Run the long tests, or those in PARTS, on one commit; takes hours, and resumes (needs root)
	@ops/test/soak.sh

.PHONY: sim-mutants
sim-mutants: ## Check that the simulator detects each mutant (or those matching MUTANT) within 2,000 seeds
	go test ./ops/test/mutants -v -count=1 -timeout 0 -run 'TestMutants/($(MUTANT))' -args -seeds 2000

.PHONY: placement-sim
placement-sim: ## Benchmark the planner against no balancing and a greedy policy on modeled clusters
	go test ./ops/test/placementsim -count=1 -v -timeout 0 -run '^$$' -bench '^Benchmark(Policies|Pass)$$'

.PHONY: fleet
fleet: build ## Run the fleet scenarios whose names begin with RUN (all) on real processes; for ARGS see docs/scale.md
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v -timeout 0 ./ops/test/e2e -run '^TestFleet$(RUN)' -args -fleet $(ARGS)

.PHONY: sim-scale
sim-scale: ## Run the simulated scale scenarios whose names begin with RUN (all); for ARGS see docs/scale.md
	go test -count=1 -v -timeout 0 ./ops/test/sim -run '^TestScale$(RUN)' -args -scale $(ARGS)

.PHONY: bench
bench: build bench-deps $(BIN)/bench ## Compare with etcd, ZooKeeper, Redis and PostgreSQL in ROWS (all; 12 min); see ARGS=-h
	@$(BIN)/bench -rows '$(ROWS)' $(ARGS)

.PHONY: bench-docs
bench-docs: $(BIN)/bench ## Merge the results of `make bench` into docs/benchmarks, and regenerate its tables and charts
	@$(BIN)/bench -docs docs $(ARGS)

# etcd is built from its Go module, because the packaged versions are several releases old.
.PHONY: bench-deps
bench-deps: $(BIN)/etcd ## Build etcd and install the Debian packages of the other peers, if they are missing
	@need=""; \
	$(NEED_DATABASES) \
	command -v java >/dev/null || need="$$need default-jre-headless"; \
	[ -f "$${ZOOKEEPER_JAR:-/usr/share/java/zookeeper.jar}" ] || need="$$need libzookeeper-java"; \
	$(call APT_INSTALL,the rows of the benchmark)

$(BIN)/etcd: ops/tools/etcd/go.mod ops/tools/etcd/go.sum
	CGO_ENABLED=0 go build -C ops/tools/etcd -ldflags=-w -o $@ go.etcd.io/etcd/server/v3
	@touch $@

# The go command decides whether the program is up to date.
.PHONY: $(BIN)/bench
$(BIN)/bench:
	go build -C ops/bench -o $@ .

.PHONY: bench-fast
bench-fast: ## Compare the backends of the fast tier with a plain go-redis client, at 64 workers (40 s)
	$(MAKE) fleet RUN=FastBackends

.PHONY: security-cost
security-cost: build ## Compare throughput with and without TLS and a policy; ARGS are passed on to mortise bench pairs
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v -timeout 0 ./ops/test/e2e -run '^TestFleetSecurityCost$$' \
	  -args -security-cost '--workers 256 --duration 10s $(ARGS)'

.PHONY: tools
tools: $(BIN)/.tools $(BIN)/.buf $(BIN)/.lint $(BIN)/.npm ## Build the pinned tools into .cache/bin, and install the TypeScript compiler

# Without npm, the tests that need the compiler are skipped.
$(BIN)/.npm: sdk/typescript/package-lock.json
	@mkdir -p $(BIN)
	if command -v npm >/dev/null; then cd sdk/typescript && npm ci --no-audit --no-fund && touch $@; fi

$(BIN)/.tools: ops/tools/go.mod ops/tools/go.sum
	@mkdir -p $(BIN)
	cd ops/tools && GOBIN=$(BIN) go install tool
	@touch $@

$(BIN)/.buf $(BIN)/.lint: $(BIN)/.%: ops/tools/%/go.mod ops/tools/%/go.sum
	@mkdir -p $(BIN)
	cd ops/tools/$* && GOBIN=$(BIN) go install tool
	@touch $@

define NEED_DATABASES
	command -v postgres >/dev/null || ls /usr/lib/postgresql/*/bin/postgres >/dev/null 2>&1 || need="$$need postgresql"; \
	command -v redis-server >/dev/null || need="$$need redis-server";
endef

# APT_INSTALL installs the packages in the shell variable "need"; its argument names their users. Those start their own
# servers, so no system service is left running. Installed packages are left unchanged.
define APT_INSTALL
	if [ -z "$$need" ]; then exit 0; fi; \
	if [ "$$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then \
	  echo "install these Debian packages, or their equivalents, to enable $(1) that need them:$$need" >&2; \
	  [ "$${CI:-}" != true ]; exit; fi; \
	export DEBIAN_FRONTEND=noninteractive; \
	apt-get update -q; \
	case "$$need" in *postgresql*) \
	  apt-get install -q -y --no-install-recommends postgresql-common; \
	  sed -i -E 's/^#? *create_main_cluster.*/create_main_cluster = false/' /etc/postgresql-common/createcluster.conf;; esac; \
	apt-get install -q -y --no-install-recommends $$need; \
	for s in redis-server prometheus; do \
	  case "$$need" in *$$s*) invoke-rc.d $$s stop; update-rc.d $$s disable;; esac; done
endef

# PostgreSQL and MariaDB are for the tests of sdk/fence and Redis for those of the fast tier; the race detector needs a
# C compiler. mariadb-server-core has the server without a system service. Prometheus checks the dashboard.
# Chromium is for the tests of the web console, and Spin for the protocol model.
# redis-server also acts as Sentinel.
.PHONY: deps
deps: ## Install the Debian packages that the tests need, if they are missing; without root, list them
	@need=""; \
	$(NEED_DATABASES) \
	command -v ip >/dev/null && command -v tc >/dev/null || need="$$need iproute2"; \
	command -v mkfs.ext4 >/dev/null || [ -x /sbin/mkfs.ext4 ] || need="$$need e2fsprogs"; \
	command -v mariadbd >/dev/null || [ -x /usr/sbin/mariadbd ] || need="$$need mariadb-server-core"; \
	command -v prometheus >/dev/null && command -v promtool >/dev/null || need="$$need prometheus"; \
	command -v $${CHROMIUM:-chromium} >/dev/null || need="$$need chromium"; \
	command -v python3 >/dev/null || need="$$need python3"; \
	command -v mypy >/dev/null || need="$$need mypy"; \
	command -v node >/dev/null || need="$$need nodejs"; \
	command -v npm >/dev/null || need="$$need npm"; \
	command -v spin >/dev/null || need="$$need spin"; \
	command -v gcc >/dev/null || need="$$need gcc libc6-dev"; \
	$(call APT_INSTALL,the checks)

.PHONY: clean
clean: ## Remove build outputs and cached tools
	rm -rf bin dist .cache sdk/typescript/node_modules sdk/typescript/dist
