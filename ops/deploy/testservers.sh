#!/usr/bin/env bash
# Usage: testservers.sh OUT NOTICES OS/ARCH=BINARY...
# Packages server binaries, with the third-party notices in the file NOTICES, for the test helpers of the SDKs. It writes:
#
#   OUT/python  a wheel for each platform
#   OUT/npm     a package for each platform, and the package that users install, which depends on them
#   OUT/java    the contents of the jars, for `mvn -f sdk/java -Dtest-server.dir=OUT/java` with an absolute path
#
# The packages contain no code and no install scripts. Linux binaries must be static, because one package serves both
# glibc and musl.
set -euo pipefail
if (($# < 3)); then
  echo "usage: $0 OUT NOTICES OS/ARCH=BINARY..." >&2
  exit 2
fi
umask 022
mkdir -p "$1"/{python,npm,java}
out=$(cd "$1" && pwd) notices=$2
shift 2
repository=$(cd "$(dirname "$0")/../.." && pwd)
templates=$repository/ops/deploy/testserver version=$(<"$repository/VERSION") work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export PIP_DISABLE_PIP_VERSION_CHECK=1

# wheel_tags OS/ARCH prints the platform tags of a wheel. Go 1.27 needs macOS 13 or newer.
wheel_tags() {
  case $1 in
  linux/amd64) echo manylinux_2_17_x86_64.musllinux_1_1_x86_64 ;;
  linux/arm64) echo manylinux_2_17_aarch64.musllinux_1_1_aarch64 ;;
  darwin/amd64) echo macosx_13_0_x86_64 ;;
  darwin/arm64) echo macosx_13_0_arm64 ;;
  *)
    echo "testservers: $1 is not a supported platform" >&2
    return 1
    ;;
  esac
}

# stage DIR SUBDIR BINARY copies the licences to DIR, and the binary to DIR/SUBDIR/mortise.
stage() {
  mkdir -p "$1/$2"
  install -m 644 "$repository/LICENSE" "$1"
  install -m 644 "$notices" "$1/THIRD_PARTY_NOTICES"
  install -m 755 "$3" "$1/$2/mortise"
}

# build_wheel OS ARCH BINARY
build_wheel() {
  local dir=$work/python-$1-$2 tags
  tags=$(wheel_tags "$1/$2")
  stage "$dir" mortise_test_server "$3"
  cp "$templates"/{pyproject.toml,README.md} "$repository/VERSION" "$dir"
  "$work/venv/bin/pip" wheel -q --no-build-isolation --no-deps -w "$dir/dist" "$dir"
  "$work/venv/bin/wheel" tags --remove --platform-tag "$tags" "$dir"/dist/*.whl
  mv "$dir"/dist/*.whl "$out/python"
}

# npm_pack DIR KEY=JSON... packs a directory, with these additions to the template of package.json.
npm_pack() (
  mkdir -p "$1"
  cd "$1"
  cp "$templates"/{package.json,README.md} "$repository/LICENSE" .
  npm pkg set --json "version=\"$version\"" "${@:2}"
  npm pack --loglevel error --pack-destination "$out/npm"
)

# build_npm OS ARCH BINARY also adds the package to npm_dependencies.
build_npm() {
  local dir=$work/npm-$1-$2 cpu=${2/amd64/x64}
  local name=@mortise-lock/test-server-$1-$cpu
  stage "$dir" bin "$3"
  # Without preferUnplugged, Yarn may leave the binary in a zip file, where it cannot run.
  npm_pack "$dir" "name=\"$name\"" "os=[\"$1\"]" "cpu=[\"$cpu\"]" preferUnplugged=true
  # A package manager skips the optional dependencies whose os or cpu does not match.
  npm_dependencies+=("optionalDependencies.$name=\"$version\"")
}

# stage_jar OS ARCH BINARY puts the binary under META-INF, whose resources Java's module system does not hide.
stage_jar() {
  stage "$out/java/mortise-test-server-$1-$2/META-INF" "mortise/$1-$2" "$3"
}

python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q -U -c "$repository/sdk/python/requirements-dev.txt" setuptools wheel
npm_dependencies=()
for argument in "$@"; do
  platform=${argument%%=*} binary=${argument#*=}
  os=${platform%/*} arch=${platform#*/}
  build_wheel "$os" "$arch" "$binary"
  build_npm "$os" "$arch" "$binary"
  stage_jar "$os" "$arch" "$binary"
done
npm_pack "$work/npm" "${npm_dependencies[@]}"
