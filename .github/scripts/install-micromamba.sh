#!/usr/bin/env bash
# Puts micromamba on the PATH of a job's later steps. The digest is that of bin/micromamba in conda-forge's package for
# linux-64, of which the download is a copy.
set -euo pipefail
version=2.9.0-0
sha256=366cd9cd8be14df1ab8ed50352a82111082a36686b2d389fdb79a92c3fafb3e3

dir=$(mktemp -d -p "$RUNNER_TEMP")
curl --fail --silent --show-error --location --retry 3 --output "$dir/micromamba" \
  "https://github.com/mamba-org/micromamba-releases/releases/download/$version/micromamba-linux-64"
sha256sum --check <<<"$sha256  $dir/micromamba"
chmod +x "$dir/micromamba"
echo "$dir" >>"$GITHUB_PATH"
