#!/usr/bin/env bash
# Puts the versions of Node.js, Python, Java and Maven that the SDKs require on the PATH of a job's later steps. Debian's
# versions are older. It needs micromamba.
set -euo pipefail
maven=3.10.3
sha256=b1700e1b386c37af31b844749c33b478b7074646af6bd7f399eede47538176a1

dir=$RUNNER_TEMP/runtimes
micromamba create -y -q -p "$dir" -c conda-forge nodejs=26 python=3.15 openjdk=25
curl --fail --silent --show-error --location --retry 3 --output "$dir/maven.tar.gz" \
  "https://archive.apache.org/dist/maven/maven-3/$maven/binaries/apache-maven-$maven-bin.tar.gz"
sha256sum --check <<<"$sha256  $dir/maven.tar.gz"
tar -xzf "$dir/maven.tar.gz" -C "$dir"
printf '%s\n' "$dir/bin" "$dir/apache-maven-$maven/bin" >>"$GITHUB_PATH"
echo "JAVA_HOME=$dir/lib/jvm" >>"$GITHUB_ENV"
