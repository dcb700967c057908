#!/usr/bin/env bash
# Usage: build.sh OS/ARCH...
# Builds the artifacts of the commit at HEAD into dist, and publishes nothing. `make release` provides the tools.
set -euo pipefail
if [ -n "$(git status --porcelain --untracked-files=no)" ]; then
  echo "release: commit your changes first; the artifacts are built from HEAD" >&2
  exit 1
fi
dist=$PWD/dist version=$(<VERSION) commit=$(git rev-parse HEAD) work=$(mktemp -d)
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH

# Buildah gets a temporary store, so that the release neither uses nor changes the images of the machine. It fails if
# both SOURCE_DATE_EPOCH and --timestamp are set, and its older versions know only the flag.
buildah() { env -u SOURCE_DATE_EPOCH buildah --root "$work/store" --runroot "$work/run" --storage-driver vfs "$@"; }

cleanup() {
  buildah rmi --all --force >/dev/null || true # without root, only Buildah can delete the files of the image's user
  rm -rf "$work"
}
trap cleanup EXIT

# build_image ARCH runs the last stage of the Dockerfile. A directory replaces the first stage, so that the image
# contains the released binary instead of a second build.
build_image() {
  local arch=$1 stage=$work/stage-$1
  ops/deploy/docker/stage.sh "$stage" "$dist/mortise-linux-$arch" LICENSE "$dist/THIRD_PARTY_NOTICES"
  buildah build --quiet --file ops/deploy/docker/Dockerfile --build-context "build=$stage" --platform "linux/$arch" \
    --label "org.opencontainers.image.version=$version" --label "org.opencontainers.image.revision=$commit" \
    --timestamp "$SOURCE_DATE_EPOCH" --iidfile "$work/id" --manifest mortise-index .
  buildah push --quiet "$(<"$work/id")" "docker-archive:$dist/mortise-$version-image-$arch.tar:mortise:$version"
}

umask 022
rm -rf "$dist"
mkdir "$work/source" "$dist"
git archive HEAD | tar -x -C "$work/source"
cd "$work/source"

make binaries PLATFORMS="$*" VERSION="v$version"
cp dist/mortise-* LICENSE "$dist"
ops/deploy/release/notices.sh "$@" >"$dist/THIRD_PARTY_NOTICES"
binaries=()
for platform in "$@"; do
  binary=mortise-${platform/\//-}
  binaries+=("$platform=$dist/$binary")
  SYFT_CHECK_FOR_APP_UPDATE=false syft scan -q "file:dist/$binary" --source-name mortise --source-version "$version" \
    -o "spdx-json=$dist/$binary.spdx.json"
  if [ "${platform%/*}" = linux ]; then build_image "${platform#*/}"; fi
done
buildah manifest push --quiet --all mortise-index "oci:$dist/image"

helm package ops/deploy/helm/mortise -d "$work"
cp "$work/mortise-$version.tgz" "$dist/mortise-$version-chart.tgz"

ops/deploy/testservers.sh "$work/servers" "$dist/THIRD_PARTY_NOTICES" "${binaries[@]}"
mv "$work"/servers/{python,npm} "$dist"

uv build --quiet --no-create-gitignore --build-constraints sdk/python/requirements-dev.txt -o "$dist/python" sdk/python

(cd sdk/typescript && npm ci --no-audit --no-fund --ignore-scripts && npm pack --loglevel error --pack-destination "$dist/npm")

mvn --batch-mode --quiet -f sdk/java -Prelease deploy -Dmaven.install.skip -Dtest-server.dir="$work/servers/java" \
  -Dproject.build.outputTimestamp="$SOURCE_DATE_EPOCH" -DaltDeploymentRepository="dist::file://$dist/maven"

cd "$dist"
find -- * -type f | sort | xargs sha256sum >"$work/SHA256SUMS"
cp "$work/SHA256SUMS" .
ls
