#!/usr/bin/env bash
# Usage: digest.sh [EXPECTED]
# Prints one digest of the names and contents of all files in dist, or fails if it differs from EXPECTED. Unlike a check
# of SHA256SUMS, this also detects an added file, which the uploads would publish.
set -euo pipefail
digest=$(find dist ! -type d -print0 | LC_ALL=C sort -z | xargs -0 sha256sum | sha256sum | cut -d ' ' -f 1)
if (($#)) && [ "$1" != "$digest" ]; then
  echo "release: dist has the digest $digest, but the build reported '$1'; find out what changed the artifact" >&2
  exit 1
fi
echo "$digest"
