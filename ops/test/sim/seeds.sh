#!/usr/bin/env bash
# Usage: [SEEDS=1000] [FIRST=seed] [JOBS=processes] seeds.sh FLAG...
# Runs consecutive seeds of the simulator, by default from a random one. Seeds are independent, so each CPU gets a process.
set -euo pipefail

left=${SEEDS:-1000}
first=${FIRST:-$((RANDOM << 29 | RANDOM << 14 | RANDOM >> 1))}
jobs=${JOBS:-$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)}
per_job=$(((left + jobs - 1) / jobs))
binary=.cache/bin/sim.test
go test -c -o $binary ./ops/test/sim

pids=()
trap 'kill "${pids[@]}"' INT TERM
while ((left > 0)); do
	count=$((left < per_job ? left : per_job))
	GOMAXPROCS=1 $binary -test.run '^TestSeeds$' -test.timeout 0 -seeds $count -first "$first" "$@" &
	pids+=($!)
	left=$((left - count))
	first=$((first + count))
done

status=0
for pid in "${pids[@]}"; do
	wait "$pid" || status=1
done
exit $status
