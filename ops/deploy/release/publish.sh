#!/usr/bin/env bash
# Usage: publish.sh go REMOTE | image NAMESPACE | chart NAMESPACE | python | npm | maven URL
# Uploads one kind of artifact from dist. The release workflow runs it against the public registries, and
# `make release-test` against local ones. NAMESPACE is a path in an OCI registry, such as registry.example.com/team.
# Each tool takes its credentials from its usual configuration, and uv and npm also take their registry from there.
#
# Every command can be repeated after a failure, and then uploads what is still missing.
set -euo pipefail
version=$(<VERSION) work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# conflict NAME ends the release. Continuing would mix two builds in one version, or sign someone else's upload.
conflict() {
  echo "publish: $1 already exists with other contents; release a new version" >&2
  exit 1
}

# lookup COMMAND... prints the result of a query by crane or npm, or nothing if the registry responds that it has no such
# package or version. Any other error is a failure, because an upload could then replace what is already published.
lookup() {
  if ! "$@" 2>"$work/error" && ! grep -qE 'MANIFEST_UNKNOWN|NAME_UNKNOWN|code E404' "$work/error"; then
    cat "$work/error" >&2
    return 1
  fi
}

# publish_go adds the tags by which `go get` finds the nested modules. Git refuses to move an existing tag.
publish_go() {
  local file tags=()
  for file in $(git ls-files proto/go.mod sdk/go.mod 'sdk/*/go.mod'); do
    tags+=("HEAD:refs/tags/${file%/go.mod}/v$version")
  done
  git push --atomic "$1" "${tags[@]}"
}

# publish_image prints the reference to sign. There is no tag `latest`, because a restart must not upgrade a node.
publish_image() {
  local image=$1/mortise built published
  built=$(jq -r '.manifests[0].digest' dist/image/index.json)
  published=$(lookup crane digest "$image:$version")
  if [ -n "$published" ]; then
    [ "$published" = "$built" ] || conflict "$image:$version"
  else
    crane push dist/image "$image:$version" >&2
  fi
  echo "$image@$built"
}

# publish_chart makes the published image the chart's default, and prints the reference to sign. The chart does not pin
# the image's digest, because a digest would silently override a user's change of image.tag.
publish_chart() {
  local chart=$1/charts/mortise flags=() published
  if [[ $1 = 127.0.0.1:* ]]; then flags=(--plain-http); fi # crane does the same without a flag
  tar -xf "dist/mortise-$version-chart.tgz" -C "$work"
  sed -i "s|^  repository: mortise\$|  repository: $1/mortise|" "$work/mortise/values.yaml"
  published=$(lookup crane digest "$chart:$version")
  if [ -n "$published" ]; then
    helm pull "${flags[@]}" "oci://$chart" --version "$version" --untar --untardir "$work/published" >&2
    diff -r "$work/mortise" "$work/published/mortise" >&2 || conflict "$chart:$version"
  else
    helm package "$work/mortise" -d "$work" >&2
    helm push "${flags[@]}" "$work/mortise-$version.tgz" "oci://$1/charts" >&2
  fi
  crane digest --full-ref "$chart:$version"
}

# publish_python uploads the test server first, because the SDK's extra `testing` requires it. PyPI ignores the upload
# of a file that it already has; another index needs UV_PUBLISH_CHECK_URL for that.
publish_python() {
  uv publish dist/python/mortise_lock_test_server-*
  uv publish dist/python/mortise_lock-*
}

# npm_tag PACKAGE prints the distribution tag. A plain `npm install` takes `latest`, so that tag must move neither to a
# prerelease nor back to a fix of an older release.
npm_tag() {
  local latest
  latest=$(lookup npm view "$1" dist-tags.latest) || return
  if [[ $version = *-* ]]; then
    echo next
  elif printf '%s\n' "${latest%%-*}" "$version" | sort --version-sort --check=quiet; then
    echo latest
  else
    echo backport
  fi
}

# publish_npm uploads the packages of the platforms first, because npm silently omits a missing optional dependency.
publish_npm() {
  local file name published tag
  for file in ./dist/npm/mortise-lock-{test-server-*-,test-server-,}"$version.tgz"; do
    name=$(tar -xOf "$file" package/package.json | jq -r .name)
    published=$(lookup npm view "$name@$version" dist.shasum)
    if [ -n "$published" ]; then
      sha1sum --check --status <<<"$published  $file" || conflict "$name@$version"
    else
      tag=$(npm_tag "$name")
      npm publish "$file" --access public --tag "$tag"
    fi
  done
}

# publish_maven copies the repository that `mvn deploy` wrote, with any signatures in it, as MAVEN_USERNAME with
# MAVEN_PASSWORD. A second `mvn deploy` would build new jars, which no test has run. A repetition uploads every file
# again; it is Maven Central that refuses to replace a released version.
# The lists of versions, maven-metadata.xml, are omitted, because Maven Central writes its own.
publish_maven() {
  local file
  find dist/maven -type f ! -name 'maven-metadata.xml*' | sort | while read -r file; do
    echo "$file"
    curl --silent --show-error --fail-with-body --user "$MAVEN_USERNAME:$MAVEN_PASSWORD" \
      --upload-file "$file" "$1/${file#dist/maven/}"
  done
}

case ${1:-}/$# in
go/2 | image/2 | chart/2 | python/1 | npm/1 | maven/2)
  "publish_$1" "${@:2}"
  ;;
*)
  sed -n 's/^# Usage/usage/p' "$0" >&2
  exit 2
  ;;
esac
