#!/usr/bin/env bash
# Usage: suites.sh SUITE | suites.sh list qualify|search|exclusive
# Runs one suite, and prints the events of `go test -json`. Run it through make, which builds what the suite needs, as in
# `make test-suite SUITE=chaos`. With CI=true, a skipped test is an error.
#
# A test's directory decides its suite. The flag -short selects the directory's sample (see package sample), and
# -omit-sample selects the other tests. This script names only the tests that need flags or a suite of their own.
set -euo pipefail

module=github.com/mortise-lock/mortise
export MORTISE_BIN=$PWD/bin/mortise
export RAPID_SEED=1 # property tests would draw a random seed

# list COMMAND prints the suites of `make qualify` or `make search`. The suites on the first line run one at a time,
# because they depend on real time. The suites on the second line do not, and run beside them at idle priority.
# `list exclusive` prints the suites beside which nothing may run. They leave the nodes little spare CPU time, and
# have lost locks even beside work at idle priority.
list() {
	case $1 in
	qualify)
		echo fleet lint drills unit-race unit sdks smoke clients-overload clients links regions-survival mysql \
			power-loss real-mutants $(directory_suites)
		echo sim-smoke mutants scenarios placement model failed-seeds seeds scale platforms
		;;
	search)
		echo fuzz properties chaos-long power-loss-long links-long drills-long fleet-long clients-long e2e-long \
			unattended packet-loss
		echo new-seeds
		;;
	exclusive) echo fleet fleet-long ;;
	esac
}

# The only test of `make test` that starts real processes.
first_e2e=TestLeaderKilledUnderLoad
# These tests of conformance flood their servers. With a suite of their own, an inconclusive run repeats only them.
overload_tests='TestOverload TestBursts TestManyWaits'
# This test takes over a minute with the race detector. A few rounds suffice to overlap writes with compactions, so only
# those use the detector.
growth_test=TestTruncationBoundsGrowth
# These unit tests need the most CPU time and do not depend on real time, so the gate runs them at idle priority.
pure_packages=("$module"/{ops/test/sim,node/worker,gateway/core,shard,sdk/core})
# Each of these takes a minute or more with the race detector, so only `make qualify` uses the detector for them. The
# packages that wait longest for timers come first, so that the others run meanwhile.
slow_packages=("$module"/{node/host,ops/mortise,ops/internal/supervise,node/logstore/disk,placement})

suite() {
	case $1 in
	# `make test`, without and with RACE=1.
	unit)
		unit_test $(unit_packages serial concurrent synctest)
		named_tests $first_e2e
		;;
	unit-race)
		unit_test $(unit_packages serial)
		race_test $(unit_packages concurrent)
		race_synctest $(unit_packages synctest)
		unit_test -run "$(pattern $growth_test)" ./node/logstore/disk
		named_tests $first_e2e
		;;

	# The suites of the gate. The first three include all unit tests, and smoke includes $first_e2e.
	unit-gate)
		unit_test "${slow_packages[@]}" $(unit_packages serial | except "${pure_packages[@]}" $module/ops/test/lint)
		race_test $(unit_packages concurrent | except "${slow_packages[@]}")
		race_synctest $(unit_packages synctest | except "${slow_packages[@]}")
		;;
	unit-pure) unit_test "${pure_packages[@]}" ;;
	lint) system_test lint ;;
	sdks)
		race_test -tags system ./ops/test/fence
		system_test 'conformance adapters' -short
		;;
	sim-smoke)
		# The flags shorten the check of P11. The suite scale searches for the sustainable rate, and runs longer.
		system_test sim -short -args -duration 12s -sustainable 4000
		system_test mutants -short -args -seeds 50
		;;
	smoke) system_test "$(smoke_directories)" -short -parallel 2 ;;

	# The suites that `make qualify` adds at idle priority.
	scenarios) system_test sim -skip "^TestScale|$(pattern TestSeeds TestRegressionSeeds)" -args -omit-sample ;;
	scale)
		system_test sim -run '^TestScale'
		unit_test -run "$(pattern TestListingCost)" ./shard -args -long
		require_run TestListingCost
		;;
	seeds) SEEDS=1000 FIRST=0 JOBS=2 ops/test/sim/seeds.sh -all ;; # each job checks the coverage of its own seeds
	failed-seeds) named_tests TestRegressionSeeds ;;
	mutants) named_tests TestMutants -parallel 2 ;;
	placement) system_test placementsim ;;
	model) system_test model ;;
	platforms)
		GOOS=darwin GOARCH=arm64 go build -o /dev/null ./ops/mortise
		GOOS=linux GOARCH=arm64 go build -o /dev/null ./ops/mortise
		GOOS=windows GOARCH=amd64 go build $module/sdk/...
		;;

	# The suites that `make qualify` adds on real time.
	e2e-long) system_test e2e/... -skip '^TestFleet|^TestSlowIncident|^TestUnattendedReplacement$' -args -long ;;
	e2e-*) system_test "e2e/${1#e2e-}" -skip '^TestFleet|^TestSlowIncident' -args -omit-sample ;;
	fleet) system_test e2e/fleet -short ;;
	drills) system_test e2e/incidents -short ;;
	clients)
		system_test conformance -skip "^TestFleet|$(pattern TestFeatures TestSurvival TestLinks "$overload_tests")" \
			-args -omit-sample
		;;
	clients-overload) named_tests "$overload_tests" ;;
	links) named_tests TestLinks ;;
	regions-survival) named_tests TestSurvival ;;
	power-loss) system_test crash -parallel 2 -args -omit-sample ;;
	real-mutants) named_tests "TestMutantsOfRealNodes TestEarlyAckOnRealLogStore" ;;
	chaos) system_test chaos -args -tls ;;
	upgrade) system_test upgrade -args -omit-sample ;;
	adapters) system_test adapters -skip "$(pattern TestJavaFence)" ;; # TestJava includes those tests
	mysql) # the other suites test this dialect against MariaDB
		system_test fence -args -mysql -fence-rows 1000000
		named_tests TestJavaFence -args -mysql -fence-rows 1000000
		named_tests TestSDKs/fences -args -mysql -fence-rows 1000000
		;;

	# The suites of `make search`, with e2e-long above.
	new-seeds) SEEDS=1000 ops/test/sim/seeds.sh -all ;;
	fuzz) ops/test/fuzz.sh 30s ;;
	properties)
		export RAPID_SEED=$RANDOM$RANDOM
		unit_test -count=1 $(packages_importing pgregory.net/rapid)
		if [ $status != 0 ]; then echo "replay: RAPID_SEED=$RAPID_SEED go test" $(packages_importing pgregory.net/rapid); fi
		;;
	chaos-long) named_tests TestChaos -args -seed 0 -duration 30m -tls ;;
	power-loss-long) named_tests TestPowerLoss -args -seed 0 -clones 1000 ;;
	links-long) named_tests TestLinks -args -all-links ;;
	drills-long) system_test e2e/incidents -run '^TestSlowIncident' ;;
	fleet-long)
		system_test e2e/fleet -run '^TestFleet'
		named_tests TestFleetSecurityCost
		;;
	clients-long)
		named_tests TestOverload -args -overload 2m
		named_tests "TestFleetOfClients TestFleetOfWaiters"
		;;
	unattended) named_tests TestUnattendedReplacement -args -long ;;
	packet-loss) named_tests TestLossyHomeRegion -parallel 5 -args -loss.runs 10 ;;

	*)
		if grep -qxF -e "$1" <<<"$(directory_suites)"; then
			system_test "$1"
		else
			fail "unknown suite '$1'; the suites are: $(list qualify | xargs) $(list search | xargs)"
		fi
		;;
	esac
}

# directories_with PATTERN prints the directories below ops/test in which a test file has a matching line.
directories_with() {
	grep -l "$1" ops/test/*/*_test.go ops/test/e2e/*/*_test.go | sed -e 's,^ops/test/,,' -e 's,/[^/]*$,,' | uniq
}

# directory_suites prints a suite for each directory of system tests, such as chaos or e2e-api, so that `make qualify`
# runs a new directory. The exceptions have suites with other names or at idle priority, or targets in the Makefile.
directory_suites() {
	directories_with '^//go:build.* system' | tr / - |
		except conformance crash fence lint model mutants placementsim sim deploy kube release replay
}

# smoke_directories prints the directories with a sample, except those whose samples belong to the suites sdks,
# sim-smoke, fleet and drills.
smoke_directories() {
	directories_with 'sample\.Add(' | except conformance adapters sim mutants e2e/fleet e2e/incidents
}

# except LINE... copies its input without these lines.
except() {
	grep -vxF "$(printf '%s\n' "$@")"
}

# tested_packages prints each package that has tests without the tag system, followed by its imports. The pattern ./...
# would not match the modules proto, sdk and sdk/redislock.
tested_packages() {
	go list -e -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}
		{{- range .Imports}} {{.}}{{end}}{{range .TestImports}} {{.}}{{end}}{{range .XTestImports}} {{.}}{{end}}
		{{- end}}' $module/...
}

packages_importing() {
	tested_packages | grep -F " $1" | cut -d ' ' -f 1
}

# unit_packages KIND... prints the packages of these kinds. The imports decide the kind: synctest, concurrent or serial.
# Serial packages have no goroutines, so the race detector would only slow them down.
unit_packages() {
	local package imports kind
	tested_packages | while read -r package imports; do
		case "${package#"$module"/} $imports " in
		"shard "* | "ops/test/sim "* | "ops/test/lint "*) kind=serial ;; # they would take minutes with the detector
		"node/host "*) kind=synctest ;; # for the lower parallelism, because each test runs a cluster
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

# race_synctest PACKAGE... uses one thread, because the race detector can crash when two threads run the timers of one
# bubble (golang/go#78156). On a busy machine, that thread is too slow for four clusters of node/host at a time.
race_synctest() {
	race_test -cpu 1 -parallel 2 -skip "$(pattern $growth_test)" "$@"
	race_test -cpu 1 -run "$(pattern $growth_test)" ./node/logstore/disk -args -growth-rounds 4
	require_run $growth_test
}

# The packages of system tests run one at a time, because some flood their servers, which would starve the leases of
# others. The timeout only ends a test that hangs: at idle priority, a suite can wait long for the CPU.
system_flags=(-tags system -count=1 -p 1 -timeout 3h)

# system_test 'DIRECTORY...' FLAG... tests packages of ops/test.
system_test() {
	local directory packages=()
	for directory in $1; do packages+=("./ops/test/$directory"); done
	go_test "${system_flags[@]}" "${packages[@]}" "${@:2}"
}

# named_tests 'NAME...' FLAG... runs only the named tests of the packages below ops/test. Each of them must exist.
named_tests() {
	local packages
	packages=$(ops/test/packages.sh "$(pattern $1)")
	go_test "${system_flags[@]}" $packages -run "$(pattern $1)" "${@:2}"
	require_run "$1"
}

# require_run 'NAME...' fails unless the last go_test ran each of these tests.
require_run() {
	local name
	for name in $1; do
		grep -qF "\"Test\":\"$name\"" "$events" || fail "$name did not run; if it was renamed, update $0"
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

if [ "${1:-}" = list ]; then
	list "$2"
	exit
fi
if [ "${CI:-}" = true ]; then export GOFLAGS="${GOFLAGS:-} -count=1"; fi # a cached result would hide a flaky test
events=$(mktemp)
trap 'rm -f "$events"' EXIT
status=0
suite "${1:-}"
exit $status
