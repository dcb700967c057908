# `make help` lists the targets with their ## comments.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
MAKEFLAGS += --no-builtin-rules

# Tools are pinned in the modules under ops/tools.
BIN := $(CURDIR)/.cache/bin
# The number in the file VERSION and, in a checkout, the commit. Git tags are ignored, because a clone may lack them.
VERSION := v$(shell cat VERSION)$(addprefix +,$(shell git describe --always --dirty --exclude='*' 2>/dev/null))
# The version comes from -ldflags: the go command's own stamping fails in a
# checkout that belongs to another user.
export GOFLAGS := -buildvcs=false
# The race detector needs cgo, which also builds zstd from C; -O0 cuts that build to a third.
# Without a C compiler the tests run without the detector, which `make deps` reports.
RACE = $(if $(shell command -v gcc),CGO_ENABLED=1 CGO_CFLAGS=-O0 go test -race,go test) -json -parallel 4 -p 2 -timeout $(UNIT_TIMEOUT)
# buf must find the pinned plugins first.
export PATH := $(BIN):$(PATH)

# Timeouts per `go test` run. A timeout prints all goroutine stacks.
UNIT_TIMEOUT := 15m
E2E_TIMEOUT := 40m
FUZZTIME := 20s
# The pattern ./... would not match the modules proto, sdk and sdk/redislock.
MODULE := github.com/mortise-lock/mortise
# The packages of ops/test that start real processes, and those that need other programs or many minutes.
PROCESSES := e2e browser chaos conformance wan adapters
SLOW := lint mutants model fence modules sim deploy release kube
UNITS = $$(go list $(MODULE)/... | grep -vE '/ops/test/($(subst $() ,|,$(PROCESSES) $(SLOW)))$$')
# The race detector would add minutes to these packages. They are single-threaded, except ops/test/crash, whose node code
# is race-tested in node/host.
SERIAL := gateway/core node/worker ops/test/checker ops/test/crash ops/test/gatewayfuzz ops/test/placementsim sdk/core shard
# $(call RACED,) lists the other packages that use testing/synctest, and $(call RACED,-v) those that do not. The former get one
# CPU: the race detector can crash when two threads run the timers of one bubble (golang/go#78156).
RACED = $$(go list -f '{{.ImportPath}} {{.TestImports}} {{.XTestImports}}' $(UNITS) | grep $(1) testing/synctest | \
  cut -d ' ' -f 1 | grep -vE 'mortise/($(subst $() ,|,$(SERIAL)))$$')
# Duration of fault injection in `make chaos`.
DURATION := 5m
# Property tests draw a random seed unless this is set.
test test-all: export RAPID_SEED := 1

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
	CGO_ENABLED=0 GOOS=windows GOARCH=amd64 go build $(MODULE)/sdk/...

PLATFORMS := linux/amd64 linux/arm64 darwin/amd64 darwin/arm64
.PHONY: binaries
binaries: ## Build static binaries for PLATFORMS (Linux and macOS, amd64 and arm64) into dist/, with SHA256SUMS
	rm -rf dist
	for p in $(PLATFORMS); do CGO_ENABLED=0 GOOS=$${p%/*} GOARCH=$${p#*/} go build -trimpath \
	  -ldflags '-s -w -X main.version=$(VERSION)' -o dist/mortise-$${p/\//-} ./ops/mortise; done
	cd dist && $(if $(shell command -v sha256sum),sha256sum,shasum -a 256) mortise-* > SHA256SUMS

RELEASE_PATH = ops/deploy/tools.sh $(CURDIR)/.cache/deploy helm:kubernetes-helm syft:syft crane:crane
.PHONY: release
release: ## Build the binaries and images for PLATFORMS, the chart and the SDKs' packages from HEAD into dist/ (needs Linux)
	path=$$($(RELEASE_PATH)); PATH=$$path ops/deploy/release.sh $(PLATFORMS)

.PHONY: release-test
release-test: release ## Install the artifacts of `make release` and take locks with them; check that the binary is reproducible
	PATH=$$($(RELEASE_PATH)) MORTISE_BIN=$(CURDIR)/dist/mortise-linux-$$(go env GOARCH) \
	  go test -count=1 -v -timeout 30m ./ops/test/release

# Debian installs the network plugins in /usr/lib/cni.
KUBE_PATH = PATH=$$PATH:/usr/lib/cni ops/deploy/tools.sh $(CURDIR)/.cache/deploy helm:kubernetes-helm etcd:etcd \
  kubectl:kubernetes-client kube-apiserver:kubernetes-server=1.34 kubelet:kubernetes-node=1.34 coredns:coredns -- \
  containerd:containerd runc:runc host-local:containernetworking-plugins iptables:iptables conntrack:conntrack \
  busybox:busybox-static openssl:openssl ip:iproute2 unshare:util-linux
.PHONY: kube-test
kube-test: ## Install the image and chart of `make release` under a real kubelet, in the tests matching RUN (needs root)
	@$(KUBE_PATH) >/dev/null
	$(MAKE) release PLATFORMS=linux/$$(go env GOARCH)
	PATH=$$($(KUBE_PATH)) MORTISE_BIN=$(CURDIR)/dist/mortise-linux-$$(go env GOARCH) \
	  go test -count=1 -v -timeout 60m -run '$(RUN)' ./ops/test/kube \
	  -exec "$(CURDIR)/ops/test/kube/kubernetes.sh $(CURDIR)/dist/mortise-$$(<VERSION)-image-$$(go env GOARCH).tar"

.PHONY: baselines
baselines: tools ## Rewrite the protocols, the Go API and the data directory with which later builds must be compatible
	go test -count=1 ./ops/test/lint -run '^Test(GoAPI|ToolBufBreaking)$$' -args -baselines
	go test -count=1 ./ops/test/e2e -run '^TestBaselineDataDirectory$$' -args -baselines

DEPLOY_PATH = ops/deploy/tools.sh $(CURDIR)/.cache/deploy helm:kubernetes-helm docker-compose:docker-compose -- \
  systemd-analyze:systemd promtool:prometheus ip:iproute2 unshare:util-linux
.PHONY: deploy-check
deploy-check: ## Validate ops/deploy with the real tools, and run the processes that it describes (needs root)
	@$(DEPLOY_PATH) >/dev/null
	$(MAKE) binaries PLATFORMS=linux/$$(go env GOARCH)
	PATH=$$($(DEPLOY_PATH)) MORTISE_BIN=$(CURDIR)/dist/mortise-linux-$$(go env GOARCH) \
	  go test -count=1 -v -timeout 20m ./ops/test/deploy

.PHONY: run
run: build ## Build and run a three-node cluster in one process: gRPC on 127.0.0.1:7420, HTTP and the console on 7421
	bin/mortise dev

.PHONY: demo
demo: build ## Show fencing: pause a lock holder past its lease and see its write rejected
	go build -o bin/ ./ops/examples/payout
	@export MORTISE_ENDPOINTS=127.0.0.1:7430; rm -f bin/demo.db; \
	bin/mortise dev --grpc $$MORTISE_ENDPOINTS --http 127.0.0.1:7431 >/dev/null & trap "kill $$!; wait" EXIT; \
	bin/mortise cluster status --wait 1m >/dev/null 2>&1 && bin/payout -sqlite bin/demo.db demo

# The slowest packages mostly wait for timers, so they overlap even on two cores.
.PHONY: test
test: build ## Run the unit tests, 20 simulated clusters and one real one; needs only Go
	( failed=0; \
	  go test -json -p 4 -parallel 4 -timeout $(UNIT_TIMEOUT) $(UNITS) || failed=1; \
	  go test -json -count=1 -skip '^TestTool' ./ops/test/lint || failed=1; \
	  go test -json -run '^Test(Seeds|Determinism|CostPerPair)$$' ./ops/test/sim -args -seeds 20 || failed=1; \
	  MORTISE_BIN=$(CURDIR)/bin/mortise go test -json -count=1 -run '^TestLeaderKilledUnderLoad$$' ./ops/test/e2e || failed=1; \
	  exit $$failed ) | go run ./ops/test/report

# The packages that start real processes run one at a time: some flood their servers, which would starve the leases of others.
.PHONY: test-all
test-all: test deps tools ## Also run the linters, the race detector and all system tests; as root, install what they need
	( failed=0; export MORTISE_BIN=$(CURDIR)/bin/mortise; \
	  $(RACE) -cpu 1 $(call RACED,) || failed=1; \
	  $(RACE) ./ops/test/fence $(call RACED,-v) || failed=1; \
	  go test -json -count=1 -timeout $(E2E_TIMEOUT) -skip '^TestScale' ./ops/test/sim -args -seeds 200 > $(BIN)/sim.json & sim=$$!; \
	  go test -json -count=1 -timeout 30m -run '^TestTool' ./ops/test/lint || failed=1; \
	  go test -json -count=1 -timeout 30m $(addprefix ./ops/test/,mutants model modules) || failed=1; \
	  wait $$sim || failed=1; cat $(BIN)/sim.json; \
	  go test -json -count=1 -timeout $(E2E_TIMEOUT) -p 1 -parallel 4 -skip '^Test(Fleet|SlowIncident)' $(addprefix ./ops/test/,$(PROCESSES)) || failed=1; \
	  exit $$failed ) | go run ./ops/test/report

.PHONY: e2e
e2e: build ## Run the end-to-end tests matching RUN (all) on real processes; ARGS=-long runs the long forms
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v -timeout 180m ./ops/test/e2e -run '$(RUN)' -args $(ARGS)

.PHONY: upgrade-test
upgrade-test: build ## Upgrade a cluster under load to a build with a new log command, roll it back, and finalize
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v -timeout 20m ./ops/test/e2e -run '^TestFleetUpgrade$$' -args -upgrade

.PHONY: incidents
incidents: deps build ## Stage incidents on real processes and resolve them with the runbook (needs root)
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v -timeout 20m ./ops/test/e2e -run '^Test(Slow)?Incident'

.PHONY: browser
browser: build ## Test the web console in headless Chromium
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v ./ops/test/browser

.PHONY: conformance
conformance: build $(BIN)/.npm $(BIN)/.pip ## Test all SDKs as real processes under faults; ARGS=-rounds=10000 for more interrupts (needs root)
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v -timeout 30m ./ops/test/conformance -args -ttl 6s $(ARGS)

CLIENTS := 120
.PHONY: sdk-scale
sdk-scale: build $(BIN)/.npm $(BIN)/.pip ## Check that CLIENTS (120) clients of the HTTP SDKs keep 1,667 locks each for DURATION (5m), with short locks and a node restart
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v -timeout 0 ./ops/test/conformance -run '^TestFleetOfClients$$' \
	  -args -clients $(CLIENTS) -duration $(DURATION) $(ARGS)

WAITERS := 10000
.PHONY: sdk-waiters
sdk-waiters: build $(BIN)/.npm $(BIN)/.pip ## Check that WAITERS (10,000) waiters of the HTTP SDKs write nothing to the log for DURATION (5m)
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v -timeout 0 ./ops/test/conformance -run '^TestFleetOfWaiters$$' \
	  -args -waiters $(WAITERS) -duration $(DURATION) $(ARGS)

.PHONY: adapters
adapters: build ## Test the Java SDK, and the adapters for ShedLock, Spring and client-go, against real servers
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v -timeout $(E2E_TIMEOUT) ./ops/test/adapters

.PHONY: links
links: build $(BIN)/.npm $(BIN)/.pip ## Check that all SDKs keep their locks while each link of 3 and 5 nodes is cut, in the cases matching RUN (needs root)
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v -timeout 0 ./ops/test/conformance -run '^TestLinks$$/$(RUN)' -args -all-links

.PHONY: lint
lint: tools ## Run golangci-lint and buf, and check the house rules, generated code and documents
	go test -count=1 -timeout 30m ./ops/test/lint

.PHONY: generate
generate: tools ## Regenerate the code that comes from .proto files and from go:generate lines
	buf generate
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

# `go test -fuzz` would instrument all dependencies, whose counters take longer to scan than an input takes to run.
.PHONY: fuzz-gateway
fuzz-gateway: ## Run the stateful fuzzer of the gateway core for FUZZTIME
	go test -c -o $(BIN)/gatewayfuzz.test -gcflags='./gateway/core/...=-d=libfuzzer' ./ops/test/gatewayfuzz
	cd ops/test/gatewayfuzz && GOGC=800 $(BIN)/gatewayfuzz.test -test.run '^$$' -test.fuzz FuzzGateway \
	  -test.fuzztime $(FUZZTIME) -test.fuzzminimizetime 10x -test.fuzzcachedir $(CURDIR)/.cache/fuzz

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
fleet: build ## Run the fleet scenarios whose names begin with RUN (all) on real processes; for ARGS see ops/test/README.md
	MORTISE_BIN=$(CURDIR)/bin/mortise go test -count=1 -v -timeout 0 ./ops/test/e2e -run '^TestFleet$(RUN)' -args -fleet $(ARGS)

.PHONY: sim-scale
sim-scale: ## Run the simulated scale scenarios whose names begin with RUN (all); for ARGS see ops/test/README.md
	go test -count=1 -v -timeout 0 ./ops/test/sim -run '^TestScale$(RUN)' -args -scale $(ARGS)

.PHONY: bench
bench: build bench-deps $(BIN)/bench ## Compare with etcd, ZooKeeper, Redis and PostgreSQL in ROWS (25 min), or scale out with ROWS=scale; see ARGS=-h
	@$(BIN)/bench -rows '$(ROWS)' $(ARGS)

.PHONY: bench-docs
bench-docs: $(BIN)/bench ## Publish the results of `make bench ROWS=all` in docs/reference/benchmarks, with their tables and charts
	@$(BIN)/bench -docs docs/reference $(ARGS)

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
tools: $(BIN)/.tools $(BIN)/.buf $(BIN)/.lint $(BIN)/.npm $(BIN)/.pip ## Build the pinned tools into .cache/bin, and install those of the TypeScript and Python SDKs

# Without npm, the tests that need the compiler are skipped.
$(BIN)/.npm: sdk/typescript/package-lock.json
	@mkdir -p $(BIN)
	if command -v npm >/dev/null; then cd sdk/typescript && npm ci --no-audit --no-fund --ignore-scripts && touch $@; fi

$(BIN)/.pip: sdk/python/requirements-dev.txt
	@mkdir -p $(BIN)
	if python3 -c 'import ensurepip'; then python3 -m venv --clear .cache/python && \
	  .cache/python/bin/pip install -q --disable-pip-version-check -r $< && touch $@; fi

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
	python3 -c 'import ensurepip' 2>/dev/null || need="$$need python3-venv"; \
	command -v node >/dev/null || need="$$need nodejs"; \
	command -v npm >/dev/null || need="$$need npm"; \
	command -v javac >/dev/null || need="$$need default-jdk-headless"; \
	command -v mvn >/dev/null || need="$$need maven"; \
	command -v spin >/dev/null || need="$$need spin"; \
	command -v gcc >/dev/null || need="$$need gcc libc6-dev"; \
	$(call APT_INSTALL,the checks)

.PHONY: clean
clean: ## Remove build outputs and cached tools
	rm -rf bin dist .cache sdk/typescript/node_modules sdk/typescript/dist
