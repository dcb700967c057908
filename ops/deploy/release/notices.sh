#!/usr/bin/env bash
# Usage: notices.sh OS/ARCH...
# Prints the licences of everything that the binaries for these platforms contain.
set -euo pipefail
version=$(<VERSION)

echo "Mortise $version contains the following software. The source of each Go module is available from the Go"
echo "module proxy under the given name and version."
for platform in "$@"; do
  CGO_ENABLED=0 GOOS=${platform%/*} GOARCH=${platform#*/} go list -deps \
    -f '{{with .Module}}{{if not (or .Main .Replace)}}{{.Path}}@{{.Version}} {{.Dir}}{{end}}{{end}}' ./ops/mortise
done | sort -u - <(echo "$(go env GOVERSION) $(go env GOROOT)") | while read -r name dir; do
  files=$(find -H "$dir" -maxdepth 1 -type f -iregex '.*/\(licen[cs]e\|copying\|notice\|patents\)[^/]*' | sort)
  if [ -z "$files" ]; then
    echo "notices: $name has no licence file in $dir" >&2
    exit 1
  fi
  while read -r file; do printf '\n==== %s: %s\n\n%s\n' "$name" "${file##*/}" "$(<"$file")"; done <<<"$files"
done
for file in gateway/console/static/third_party/*.LICENSE.txt; do
  printf '\n==== %s\n\n%s\n' "${file##*/}" "$(<"$file")"
done
