#!/usr/bin/env bash
# Usage: suites.sh SUITE
# Runs one suite of `make check` or `make test-all`, and prints the events of `go test -json` for gotestsum. Run it through
# the make target of the same name, which builds what the suite needs. With CI=true, a skipped test is an error.
set -euo pipefail

module=github.com/mortise-lock/mortise
export MORTISE_BIN=$PWD/bin/mortise
export RAPID_SEED=1 # property tests would draw a random seed

# The packages of ops/test that are not unit tests: they run servers, need other programs, or take minutes.
system_packages='adapters|browser|chaos|conformance|crash|deploy|e2e(/[a-z]+)?|fence|kube|lint|model|modules|mutants'
system_packages+='|placementsim|release|sim|wan'

# The end-to-end tests of the gate. They must pass on a busy machine, so none may depend on a short TTL or a latency.
first_e2e=TestLeaderKilledUnderLoad
smoke_e2e=(
	TestEverythingKilledAndRestarted
	TestMigrationsKeepHoldsAndQueues
	TestRecoverFromQuorumLoss
	TestBaselineDataDirectory
	TestRepeatedRequests
	TestClientCost
	TestReadme
	TestEveryScriptIsRun
	TestNextBuildPatchApplies
)
# The mutants of the gate, which a short test or the first seeds detect. They show that the simulator's checks can fail.
smoke_mutants=(
	TestMutants/acquire-not-deduplicated
	TestMutants/orphan-not-cancelled
	TestMutants/release-sent-before-grant-ends
	TestMutants/renewal-backdated
	TestMutants/wait-overtaken
)
# The simulated failures of a leader: total, partial and recurring.
leader_scenarios=(
	TestSingleFailure
	TestPacketLoss
	TestPausingLeaderWithRecoveredFollower
	TestRecurringPausesDoNotPreventExpiry
)
sdk_tests=(TestSDKs TestPackages TestRedisOutage TestRedisRepeatedRelease)
# This test takes over a minute with the race detector. A few rounds suffice to overlap writes with compactions, so only
# those use the detector.
growth_test=TestTruncationBoundsGrowth

main() {
	case $1 in
	# The suites of the gate.
	test)
		if [ "${RACE:-}" = 1 ]; then
			unit_test $(unit_packages serial)
			race_test $(unit_packages concurrent)
			# The race detector can crash when two threads run the timers of one bubble (golang/go#78156).
			# On a busy machine, that one thread is too slow for four clusters of node/host at a time.
			race_test -cpu 1 -parallel 2 -skip "$(pattern $growth_test)" $(unit_packages synctest)
			race_test -cpu 1 -run "$(pattern $growth_test)" ./node/logstore/disk -args -growth-rounds 4
			unit_test -run "$(pattern $growth_test)" ./node/logstore/disk
			require_run node/logstore/disk $growth_test
		else
			unit_test $(unit_packages serial concurrent synctest)
		fi
		system_test lint -skip '^TestTool'
		named_tests sim "TestSeeds TestDeterminism TestCostPerPair" -args -seeds 20
		named_e2e_tests $first_e2e
		;;
	lint)
		system_test lint
		;;
	test-sdks)
		race_test ./ops/test/fence
		named_tests conformance "${sdk_tests[*]}"
		named_tests adapters TestJava -short
		;;
	test-sim-smoke)
		# This checks P11. `make sim-scale RUN=Overload` searches for the sustainable rate, and overloads for longer.
		named_tests sim "TestScaleOverload TestScaleSaturation" -args -scale -duration 12s -sustainable 4000
		named_tests sim "TestDeadShardDoesNotDisplaceRenewals TestDeadShardDoesNotBlockOthers"
		named_tests sim "TestHostsReplacedWithoutAdmin TestAbsentNodeReturns"
		named_tests sim "${leader_scenarios[*]}"
		named_tests mutants "${smoke_mutants[*]}" -args -seeds 50
		;;
	test-smoke)
		named_tests crash TestPowerLoss
		named_e2e_tests "${smoke_e2e[*]}" -parallel 2
		;;

	# The suites that `make test-all` adds.
	test-sim)
		system_test sim -skip '^TestScale' -args -seeds 200
		system_test placementsim
		system_test model
		;;
	test-builds)
		system_test modules
		unit_test $(unit_packages concurrent synctest) # the gate runs them only with the race detector
		;;
	test-servers)
		system_test e2e/... -p 1 -skip "^TestFleet|^TestSlowIncident|$(pattern $first_e2e "${smoke_e2e[@]}")"
		system_test crash -skip "$(pattern TestPowerLoss)" -parallel 2
		system_test browser
		system_test chaos
		system_test wan
		;;
	test-clients)
		system_test conformance -skip "^TestFleet|$(pattern TestSurvival TestOverload TestBursts "${sdk_tests[@]}")"
		named_tests conformance "TestOverload TestBursts"
		named_tests conformance TestSurvival # it waits for ten minutes, and so has its own timeout
		system_test adapters
		;;
	*)
		fail "unknown suite $1"
		;;
	esac
}

# unit_packages KIND... prints the packages of these kinds whose tests need only Go. The imports decide the kind: synctest,
# concurrent or serial. Serial packages have no goroutines, so the race detector would only slow them down.
unit_packages() {
	local package imports kind
	# The pattern ./... would not match the modules proto, sdk and sdk/redislock.
	go list -e -f '{{.ImportPath}} {{join .Imports " "}} {{join .TestImports " "}} {{join .XTestImports " "}}' $module/... |
		grep -vE "^$module/ops/test/($system_packages) " |
		while read -r package imports; do
			case "$package $imports " in
			"$module/shard "*) kind=serial ;; # it is pure, and would take minutes with the detector
			"$module/node/host "*) kind=synctest ;; # for the lower parallelism, because each test runs a cluster
			*" testing/synctest "*) kind=synctest ;;
			*" sync "* | *" sync/atomic "* | *" context "* | *" net "* | *" net/http "*) kind=concurrent ;;
			*) kind=serial ;;
			esac
			if [[ " $* " = *" $kind "* ]]; then echo "$package"; fi
		done
}

# The slowest packages mostly wait for timers, so four of them overlap even on two cores.
unit_test() {
	go_test -p 4 -timeout 15m "$@"
}

# The race detector needs cgo, which also builds zstd from C; -O0 cuts that build to a third.
race_test() {
	CGO_ENABLED=1 CGO_CFLAGS=-O0 go_test -race -p 2 -timeout 15m "$@"
}

# system_test DIRECTORY FLAG... tests a package of ops/test. These packages run one at a time, because some flood their
# servers, which would starve the leases of others.
system_test() {
	go_test -count=1 -timeout 40m "./ops/test/$1" "${@:2}"
}

# named_tests DIRECTORY 'NAME...' FLAG... is like system_test, but runs only the named tests. Each of them must exist.
named_tests() {
	system_test "$1" -run "$(pattern $2)" "${@:3}"
	require_run "ops/test/$1" "$2"
}

# named_e2e_tests 'NAME...' FLAG... is like named_tests for those packages below ops/test/e2e that have one of the tests.
named_e2e_tests() {
	go_test -count=1 -timeout 40m -p 1 $(ops/test/e2e/packages.sh "$(pattern $1)") -run "$(pattern $1)" "${@:2}"
	require_run ops/test/e2e "$1"
}

# require_run DIRECTORY 'NAME...' fails unless the last go_test ran each of these tests.
require_run() {
	local name
	for name in $2; do
		grep -qF "\"Test\":\"$name\"" "$events" || fail "$name did not run in $1; if it was renamed, update $0"
	done
}

# pattern NAME... prints the value of -run or -skip that matches exactly these tests or subtests.
pattern() {
	echo "^$*\$" | sed -e 's, ,$|^,g' -e 's,/,$/^,g'
}

# go_test runs `go test`, and keeps its output in the file $events. A failure does not end the suite. `make lint` runs vet.
go_test() {
	go test -json -vet=off -parallel 4 "$@" | tee "$events" || status=1
	if [ "${CI:-}" = true ] && grep -q '"Action":"skip".*"Test":' "$events"; then
		fail "a test was skipped, which CI=true forbids"
	fi
}

fail() {
	echo "$1" >&2
	status=1
}

if [ "${CI:-}" = true ]; then export GOFLAGS="${GOFLAGS:-} -count=1"; fi # a cached result would hide a flaky test
events=$(mktemp)
trap 'rm -f "$events"' EXIT
status=0
main "$1"
exit $status
