#!/usr/bin/env bash
# Runs `payout demo` on SQLite and a temporary cluster, whose ports differ from those of `make run`.
set -euo pipefail
export MORTISE_ENDPOINTS=127.0.0.1:7430

rm -f bin/demo.db
bin/mortise dev --grpc $MORTISE_ENDPOINTS --http 127.0.0.1:7431 >/dev/null &
cluster=$!
trap 'kill $cluster; wait' EXIT
bin/mortise cluster status --wait 1m >/dev/null 2>&1
bin/payout -sqlite bin/demo.db demo
