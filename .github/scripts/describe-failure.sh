#!/usr/bin/env bash
# Usage: describe-failure.sh JOB-NAME JOB-URL COMMIT <LOG
# Prints the Markdown of an issue about a failed job. Its size stays below GitHub's limit of 65,536 characters.
set -euo pipefail
name=$1 url=$2 commit=$3 log=$(mktemp)
trap 'rm "$log"' EXIT
# GitHub begins each line with a time, and appends the output of its own cleanup.
sed -E 's/^[0-9T:.-]+Z //; s/\x1b\[[0-9;]*m//g; /^Post job cleanup/,$d' >"$log"

# as_code LINES indents the first lines of its input, so that no output of a test is read as Markdown or as a mention.
as_code() { sed -n "1,$1s/^/    /p" | cut -c 1-400; }

# A test that draws a seed logs "replay: COMMAND". Without one, the job's own command repeats the run.
replay=$(sed -n -E 's/^(.* )?replay( \(.*\))?: (([A-Z_]+=[^ ]+ )*(go test|make) .*)/\3/p' "$log")
if [[ -z $replay && $name = make\ * ]]; then replay=$name; fi

printf '[This job](%s) failed on %s. To repeat the failure, run:\n\n' "$url" "$commit"
printf 'git checkout %s\n%s\n' "$commit" "${replay:-# the steps of the job $name}" | as_code 20
if grep -q 'Failing input written to' "$log"; then
  printf '\nFirst unpack the artifact `failures-search` of the run into the checkout.\n'
fi
printf '\nOutput:\n\n'
{ grep -a -E -B 10 -A 20 '^ *(--- FAIL|=== FAIL|panic:)' "$log" || tail -n 60 "$log"; } | as_code 100
