#!/usr/bin/env bash
# Opens an issue for each job of this workflow run that failed or timed out, or comments on the job's open issue.
set -euo pipefail
actions=repos/$GITHUB_REPOSITORY/actions

gh api --paginate "$actions/runs/$GITHUB_RUN_ID/jobs" \
  --jq '.jobs[] | select(.conclusion | IN("failure", "cancelled", "timed_out")) | [.id, .html_url, .name] | @tsv' |
  while read -r id url name; do
    export TITLE="Nightly failure: $name"
    body=$({ gh api "$actions/jobs/$id/logs" || echo "The runner left no log."; } |
      "$(dirname "$0")/describe-failure.sh" "$name" "$url" "$GITHUB_SHA")
    issue=$(gh issue list --app github-actions --limit 200 --json number,title \
      --jq 'first(.[] | select(.title == env.TITLE) | .number)')
    if [ -n "$issue" ]; then
      gh issue comment "$issue" --body "$body"
    else
      gh issue create --title "$TITLE" --body "$body"
    fi
  done
