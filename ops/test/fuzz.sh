#!/usr/bin/env bash
# Usage: fuzz.sh DURATION [PATTERN]
# Runs each fuzz target that matches the pattern for the duration. `go test -fuzz` accepts only one target at a time.
set -euo pipefail
duration=$1 pattern=${2:-}

status=0
while IFS=': ' read -r file _ name; do
	package=./$(dirname "$file")
	[[ $name =~ $pattern ]] || continue
	echo "== $name in $package"
	if ! go test -run '^$' -fuzz "^$name\$" -fuzztime "$duration" -fuzzminimizetime 10x "$package" </dev/null; then
		echo "replay: go test $package -run '^$name\$'" # the fuzzer has saved the input in the package's testdata
		status=1
	fi
done < <(git grep --untracked -oE '^func Fuzz[A-Za-z0-9_]*' -- '*_test.go')
exit $status
