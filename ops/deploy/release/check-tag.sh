#!/usr/bin/env bash
# Usage: check-tag.sh TAG
# Fails unless the tag may start a release of this checkout.
set -euo pipefail
version=$(<VERSION)

if [ "$1" != "v$version" ]; then
  echo "release: the tag is $1, but the file VERSION requires v$version; delete the tag, and correct one of them" >&2
  exit 1
fi

# Go, Helm, Maven, npm and pip all sort these suffixes before the release. They disagree about others, such as -1.
number='(0|[1-9][0-9]*)'
if ! [[ $version =~ ^$number\.$number\.$number(-(alpha|beta|rc)\.$number)?$ ]]; then
  echo "release: the version $version must have the form 1.2.3, 1.2.3-alpha.1, 1.2.3-beta.1 or 1.2.3-rc.1" >&2
  exit 1
fi
