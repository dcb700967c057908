#!/usr/bin/env bash
# Usage: ops/test/e2e/packages.sh PATTERN
# Prints the packages of end-to-end tests in which `go test -run PATTERN` finds a test. Linking any other package would
# cost seconds, and that package would reject the flags of the selected tests.
set -euo pipefail

top_level=$(sed -E 's,/(\([^)]*\)|[^|(])*,,g' <<<"$1") # without the patterns of subtests
status=1
for package in ./ops/test/e2e/*/; do
	names=$(grep -rhoP '^func \KTest\w+(?=\(\w+ \*testing\.T\))' --include '*_test.go' "$package") || continue
	if grep -qP -e "$top_level" <<<"$names"; then
		echo "${package%/}"
		status=0
	fi
done
if [ $status != 0 ]; then echo "no end-to-end test matches $1" >&2; fi
exit $status
