#!/usr/bin/env bash
# Installs or runs the load program of the Java SDK. It needs a JDK and Maven.
#
#   run.sh install DIR
#   run.sh DIR mortise|etcd|zookeeper HOST:PORT,...
set -euo pipefail

if [[ $1 != install ]]; then
	exec java -Dslf4j.internal.verbosity=ERROR -cp "$1/build/classes:$1/build/lib/*" Load "$2" "$3"
fi

mkdir -p "$2"
build=$(cd "$2" && pwd)/build
cd "$(dirname "$0")"
sdk=../../../../sdk/java
sdk_sources=(LICENSE pom.xml client/pom.xml client/src/main)

checksum=$(find . "${sdk_sources[@]/#/$sdk/}" -type f -exec cksum {} + | sort | cksum)
if [[ -f $build/checksum && $(<"$build/checksum") == "$checksum" ]]; then
	exit
fi

# The SDK is built in a copy, because tests may be using the checkout's target directory.
rm -rf "$build"
mkdir -p "$build/sdk"
tar -C "$sdk" -cf - "${sdk_sources[@]}" | tar -C "$build/sdk" -xf -
export MAVEN_OPTS="-XX:TieredStopAtLevel=1 ${MAVEN_OPTS-}"
mvn --batch-mode --quiet -f "$build/sdk/client" -Dmaven.test.skip package
mvn --batch-mode --quiet dependency:copy-dependencies -DoutputDirectory="$build/lib"
cp "$build"/sdk/client/target/mortise-client-*.jar "$build/lib"
javac -proc:none -cp "$build/lib/*" -d "$build/classes" ./*.java
echo "$checksum" >"$build/checksum"
