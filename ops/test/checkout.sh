#!/usr/bin/env bash
# Usage: checkout.sh COMMIT
# Extracts a commit of this repository's history below .cache, builds its bin/mortise, and prints the directory. Later
# calls reuse the directory, so a caller that wants to change the tree must copy it.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

commit=$1
tree=$PWD/.cache/commits/$commit
mkdir -p .cache/commits
exec 9>"$tree.lock"
flock 9
if [ ! -x "$tree/bin/mortise" ]; then
	if ! git cat-file -e "$commit^{commit}"; then
		echo "commit $commit is not in this clone: run git fetch --unshallow" >&2
		exit 1
	fi
	rm -rf "$tree"
	mkdir "$tree"
	git archive "$commit" | tar -x -C "$tree"
	# The go command renames the finished binary into place, so an interrupted build is repeated.
	CGO_ENABLED=0 go build -C "$tree" -buildvcs=false -trimpath \
		-ldflags "-w -X main.version=v$(cat "$tree/VERSION")+$commit" -o bin/mortise ./ops/mortise >&2
fi
echo "$tree"
