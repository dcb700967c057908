#!/usr/bin/env bash
# Usage: fuzz.sh DURATION
# Runs every fuzz target for the duration. `go test -fuzz` accepts only one target at a time.
set -euo pipefail

git grep --untracked -oE '^func Fuzz[A-Za-z0-9_]*' -- '*_test.go' | while IFS=': ' read -r file _ name; do
	package=./$(dirname "$file")
	echo "== $name in $package"
	go test -run '^$' -fuzz "^$name\$" -fuzztime "$1" -fuzzminimizetime 10x "$package" </dev/null
done
