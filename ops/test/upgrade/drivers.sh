#!/usr/bin/env bash
# Usage: drivers.sh COMMIT
# Installs the four SDKs of a commit with their conformance drivers below .cache, and prints the directory. It has the
# Go driver in the file go, and the other drivers in the subdirectories java, node and python. Later calls reuse it.
set -euo pipefail

tree=$("$(dirname "${BASH_SOURCE[0]}")/../checkout.sh" "$1")
stage=$tree.drivers
exec 9>"$stage.lock"
flock 9
if [ ! -e "$stage/complete" ]; then
	rm -rf "$stage"
	mkdir "$stage"
	cp -R "$tree" "$stage/tree" # the installation writes to the tree
	make -C "$stage/tree" sdk-tools >&2
	# The test binary of the package conformance is the Go driver. Its tests install the other drivers with the commit's
	# own scripts, even if the pattern selects none of their subtests.
	CGO_ENABLED=0 go test -C "$tree" -buildvcs=false -trimpath -vet=off -tags system -ldflags=-w -c -o "$stage/go" \
		./ops/test/conformance >&2
	cd "$stage/tree/ops/test/conformance"
	MORTISE_BIN=$tree/bin/mortise "$stage/go" -stage "$stage" -test.v -test.run '^TestBursts$/^$' >&2
	ls "$stage"/{java,node,python}/.installed >/dev/null # a missing toolchain only skips that test
	touch "$stage/complete"
fi
echo "$stage"
