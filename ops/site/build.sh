#!/usr/bin/env bash
# Builds the documentation site into ops/site/.build/html/mortise, and checks its links and layout.
# `make site` installs the tools.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
site=$PWD/ops/site
build=$site/.build
PATH=$site/node_modules/.bin:$PWD/.cache/site-python/bin:$PATH

# VitePress renders the Markdown files in src, and copies src/public unchanged.
src=$build/src
api=$src/public/api
rm -rf "$build"
mkdir -p "$src"/api/{cli,go,http} "$api/http"
cp -R ./*.md docs "$site/landing/index.md" "$src"
cp gateway/console/static/logo.svg "$src/public"
cp docs/reference/openapi.yaml "$api/http"

node "$site/scripts/cli-reference.js" ops/mortise/testdata/help "$src/api/cli"
node "$site/scripts/http-reference.js" docs/reference/openapi.yaml "$src/api/http"
node "$site/scripts/diagrams.js" "$src" >"$src/diagrams.json"

for package in sdk sdk/{fence,idem,k8slock,mortisetest,redislock}; do
	go run ./ops/site/godoc "$package" "github.com/mortise-lock/mortise/$package" >"$src/api/go/${package##*/}.md"
done

PYTHONPATH=sdk/python/src python -m sphinx --quiet --fail-on-warning \
	--doctree-dir "$build/doctrees" "$site/python" "$api/python"

typedoc --options "$site/typedoc.json" --out "$api/typescript"

# Maven builds a copy, so that it neither changes nor reuses the target directories of the checkout.
mkdir "$build/java"
tar -C sdk/java --exclude target -c . | tar -C "$build/java" -x
mvn --batch-mode --quiet -f "$build/java" compile javadoc:aggregate-no-fork \
	-Dbottom='<a href="{@docRoot}/../../docs/use/java.html">Back to the Java guide</a>'
mv "$build/java/target/reports/apidocs" "$api/java"

vitepress build "$site"

# Links to other hosts are skipped, so that the result depends only on the commit. Javadoc 17 writes a broken anchor
# into its own list of constants.
lychee --offline --include-fragments --no-progress --index-files index.html --exclude 'constant-values\.html#' \
	--root-dir "$build/html" "$build/html/**/*.html"

node "$site/scripts/check-layout.js" "$build/html"
