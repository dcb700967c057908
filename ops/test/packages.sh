#!/usr/bin/env bash
# Usage: ops/test/packages.sh PATTERN
# Prints the packages below ops/test in which `go test -run PATTERN` finds a test. Linking any other package would cost
# seconds, and that package would reject the flags of the selected tests.
set -euo pipefail

top_level=$(sed -E 's,/(\([^)]*\)|[^|(])*,,g' <<<"$1") # without the patterns of subtests
status=1
for package in ./ops/test/*/ ./ops/test/e2e/*/; do
	names=$(grep -shoP '^func \KTest\w+(?=\(\w+ \*testing\.T\))' "$package"*_test.go) || continue
	if grep -qP -e "$top_level" <<<"$names"; then
		echo "${package%/}"
		status=0
	fi
done
if [ $status != 0 ]; then echo "no test below ops/test matches $1" >&2; fi
exit $status
