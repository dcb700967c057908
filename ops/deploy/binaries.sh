#!/usr/bin/env bash
# Usage: binaries.sh VERSION OS/ARCH...
# Replaces dist with static binaries for the platforms, and their checksums.
set -euo pipefail
version=$1
shift

rm -rf dist
for platform in "$@"; do
  os=${platform%/*} arch=${platform#*/}
  CGO_ENABLED=0 GOOS=$os GOARCH=$arch go build -trimpath -ldflags "-s -w -X main.version=$version" \
    -o "dist/mortise-$os-$arch" ./ops/mortise
done

cd dist
if command -v sha256sum >/dev/null; then
  sha256sum mortise-* >SHA256SUMS
else
  shasum -a 256 mortise-* >SHA256SUMS
fi
