#!/usr/bin/env bash
# Builds the artifacts of the commit at HEAD into dist, for the platforms in the arguments. It publishes nothing.
# `make release` provides the tools; the image needs GNU tar and Debian's path of the CA bundle.
set -euo pipefail
if [ -n "$(git status --porcelain --untracked-files=no)" ]; then
  echo "release: commit your changes first; the artifacts are built from HEAD" >&2
  exit 1
fi
dist=$PWD/dist version=$(<VERSION) work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH
created=$(date -u -d "@$SOURCE_DATE_EPOCH" +%FT%TZ)
umask 022
rm -rf "$dist"
mkdir "$work/source" "$dist"
git archive HEAD | tar -x -C "$work/source"
cd "$work/source"

# notices prints the licences of everything that the binaries contain.
notices() {
  local platform name dir files file
  echo "Mortise $version contains the following software. The source of each Go module is available from the Go"
  echo "module proxy under the given name and version."
  for platform in "$@"; do
    CGO_ENABLED=0 GOOS=${platform%/*} GOARCH=${platform#*/} go list -deps \
      -f '{{with .Module}}{{if not (or .Main .Replace)}}{{.Path}}@{{.Version}} {{.Dir}}{{end}}{{end}}' ./ops/mortise
  done | sort -u - <(echo "$(go env GOVERSION) $(go env GOROOT)") | while read -r name dir; do
    files=$(find -H "$dir" -maxdepth 1 -type f -iregex '.*/\(licen[cs]e\|copying\|notice\|patents\)[^/]*' | sort)
    if [ -z "$files" ]; then
      echo "release: $name has no licence file in $dir" >&2
      exit 1
    fi
    while read -r file; do printf '\n==== %s: %s\n\n%s\n' "$name" "${file##*/}" "$(<"$file")"; done <<<"$files"
  done
  for file in gateway/console/static/third_party/*.LICENSE.txt; do
    printf '\n==== %s\n\n%s\n' "${file##*/}" "$(<"$file")"
  done
}

# archive writes a tar file that depends only on the contents of its inputs.
archive() { tar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --numeric-owner "$@"; }

# image writes the equivalent of docker/Dockerfile for an architecture, in the format of `docker save`.
image() {
  local arch=$1 root=$work/root-$1 out=$work/image-$1
  install -D "$dist/mortise-linux-$arch" "$root/usr/local/bin/mortise"
  install -D -m 0644 -t "$root/usr/share/doc/mortise" "$dist/LICENSE" "$dist/THIRD_PARTY_NOTICES"
  install -D -m 0644 -t "$root/etc/ssl/certs" /etc/ssl/certs/ca-certificates.crt
  install -d "$root"/var/lib/mortise{,-state} "$out"
  archive -cf "$out/layer.tar" -C "$root" --owner=0 --group=0 --exclude='var/lib/*' etc usr var
  archive -rf "$out/layer.tar" -C "$root" --owner=65532 --group=65532 var/lib/mortise{,-state}
  cat >"$out/config.json" <<JSON
{"architecture": "$arch", "os": "linux", "created": "$created",
 "config": {"User": "65532:65532", "Env": ["PATH=/usr/local/bin"], "Volumes": {"/var/lib/mortise": {}},
  "Entrypoint": ["/usr/local/bin/mortise"], "Cmd": ["help"],
  "ExposedPorts": {"7420/tcp": {}, "7421/tcp": {}, "7422/tcp": {}, "7423/tcp": {}, "7423/udp": {}, "7424/tcp": {}},
  "Labels": {"org.opencontainers.image.version": "$version"}},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum <"$out/layer.tar" | cut -d' ' -f1)"]}}
JSON
  echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"mortise:$version\"], \"Layers\": [\"layer.tar\"]}]" >"$out/manifest.json"
  archive -cf "$dist/mortise-$version-image-$arch.tar" -C "$out" --owner=0 --group=0 config.json layer.tar manifest.json
}

make binaries PLATFORMS="$*" VERSION="v$version"
cp dist/mortise-* LICENSE "$dist"
notices "$@" >"$dist/THIRD_PARTY_NOTICES"
for platform in "$@"; do
  binary=mortise-${platform/\//-}
  SYFT_CHECK_FOR_APP_UPDATE=false syft scan -q "file:dist/$binary" --source-name mortise --source-version "$version" \
    -o "spdx-json=$dist/$binary.spdx.json"
  if [ "${platform%/*}" = linux ]; then image "${platform#*/}"; fi
done

helm package ops/deploy/helm/mortise -d "$work"
cp "$work/mortise-$version.tgz" "$dist/mortise-$version-chart.tgz"

python3 -m venv "$work/python"
"$work/python/bin/pip" install -q --disable-pip-version-check -c sdk/python/requirements-dev.txt setuptools
"$work/python/bin/pip" wheel -q --disable-pip-version-check --no-build-isolation --no-deps -w "$dist" ./sdk/python

(cd sdk/typescript && npm ci --no-audit --no-fund --ignore-scripts && npm pack --loglevel error --pack-destination "$dist")

mvn --batch-mode --quiet -f sdk/java -Prelease -Dproject.build.outputTimestamp="$created" package
install -m 644 sdk/java/*/target/mortise-*.jar "$dist"
cp sdk/java/pom.xml "$dist/mortise-parent-$version.pom"
for pom in sdk/java/*/pom.xml; do cp "$pom" "$dist/mortise-$(basename "${pom%/*}")-$version.pom"; done

cd "$dist"
sha256sum -- * >"$work/SHA256SUMS"
cp "$work/SHA256SUMS" .
ls
