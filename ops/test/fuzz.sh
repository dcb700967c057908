#!/usr/bin/env bash
# Usage: fuzz.sh DURATION [PATTERN]
# Runs each fuzz target that matches the pattern for the duration. `go test -fuzz` accepts only one target at a time.
set -euo pipefail
duration=$1 pattern=${2:-}

# `go test -fuzz` instruments all dependencies. For the gateway's stateful fuzzer, their counters take longer to scan
# than an input takes to run, so only the core is instrumented.
fuzz_gateway() {
	local root=$PWD
	go test -c -o .cache/bin/gatewayfuzz.test -gcflags='./gateway/core/...=-d=libfuzzer' "$1" &&
		(cd "$1" && GOGC=800 "$root/.cache/bin/gatewayfuzz.test" -test.run '^$' -test.fuzz "^$2\$" \
			-test.fuzztime "$duration" -test.fuzzminimizetime 10x -test.fuzzcachedir "$root/.cache/fuzz")
}

fuzz() {
	if [ "$1" = ./ops/test/gatewayfuzz ]; then
		fuzz_gateway "$@"
	else
		go test -run '^$' -fuzz "^$2\$" -fuzztime "$duration" -fuzzminimizetime 10x "$1"
	fi
}

status=0
while IFS=': ' read -r file _ name; do
	package=./$(dirname "$file")
	[[ $name =~ $pattern ]] || continue
	echo "== $name in $package"
	if ! fuzz "$package" "$name" </dev/null; then
		echo "replay: go test $package -run '^$name\$'" # the fuzzer has saved the input in the package's testdata
		status=1
	fi
done < <(git grep --untracked -oE '^func Fuzz[A-Za-z0-9_]*' -- '*_test.go')
exit $status
