#!/usr/bin/env bash
# Runs the long tests on one commit. CONTRIBUTING.md describes the parts and variables of `make soak`.
set -uo pipefail
unset MAKEFLAGS MAKELEVEL # a part must depend only on its command line, which is recorded with its result

# version prints the last commit that changed the code under test, with a suffix if the working tree differs from it. It
# ignores the documents and the benchmark's module, so the documents can record the results without invalidating them.
version() {
	local code=(-- . ':!*.md' ':!docs' ':!ops/bench')
	git log -1 --abbrev=12 --format="%h$([ -z "$(git status --porcelain "${code[@]}")" ] || echo -dirty)" "${code[@]}"
}

commit=$(version)
dir=.cache/soak/$commit
# Each fleet test is a part of its own, so that one failure does not repeat the others.
fleet=$(sed -nE 's/^func TestFleet([A-Za-z0-9]+)\(.*/fleet-\1/p' ops/test/e2e/fleet/*_test.go | xargs)
# The seeds are divided into ten parts, so that an interruption repeats only a tenth of them.
seeds=$(echo seeds-{0..9})
seeds_per_part=$(((${SEEDS:-10000} + 9) / 10))
all="release kube $seeds mutants power-loss chaos unattended incidents links sim-scale $fleet"

# select_command sets cmd to the command of a part.
select_command() {
	case $1 in
	# The commit determines the seeds: they are new for each commit, and a rerun cannot avoid a failed one.
	seeds-*)
		cmd=(make sim "SEEDS=$seeds_per_part" "FIRST=$((16#${commit:0:11} + ${1#seeds-} * seeds_per_part))" ARGS=-all)
		;;
	release) cmd=(make release-test) ;;
	# This part runs the commands of a document, so a change of that document invalidates its result.
	kube) cmd=(make kube-test RUN= "GUIDE=$(git hash-object docs/operate/kubernetes.md | cut -c 1-12)") ;;
	mutants) cmd=(make sim-mutants ${MUTANT:+"MUTANT=$MUTANT"}) ;;
	power-loss) cmd=(make power-loss "CLONES=${CLONES:-1000}") ;;
	chaos) cmd=(make chaos "DURATION=${DURATION:-30m}" ARGS=-tls) ;;
	unattended) cmd=(make unattended) ;;
	incidents) cmd=(make e2e RUN=SlowIncident) ;;
	links) cmd=(make links RUN=) ;;
	sim-scale) cmd=(make sim-scale ${RUN:+"RUN=$RUN"}) ;;
	fleet-*) cmd=(make fleet "RUN=${1#fleet-}\$\$" "ARGS=-scale ${SCALE:-1}") ;;
	esac
}

# run runs cmd, and appends the result, duration and command to the part's record.
run() {
	local part=$1 log=$dir/$1.log start=$SECONDS result=passed took
	env -u ARGS "${cmd[@]}" 2>&1 | tee "$log" || result=FAILED
	# A skipped test, such as chaos without root, has verified nothing.
	if grep -qE -e '--- SKIP|no tests to run' "$log"; then result=FAILED; fi
	if [ "$(version)" != "$commit" ]; then
		echo "soak: the working tree changed from $commit to $(version) during $part" >&2
		exit 1
	fi
	if [ $result = FAILED ]; then cp "$log" "$dir/$part.failed-$(date -u +%Y%m%dT%H%M%S).log"; fi
	took=$((SECONDS - start))
	printf '%s %dm%02ds %s\n' $result $((took / 60)) $((took % 60)) "${cmd[*]}" >>"$dir/$part.results"
}

# last_result sets result and took from the part's latest run of cmd, and failures to the number of failed runs.
last_result() {
	local r t c
	result=none failures=0
	touch "$dir/$1.results"
	while read -r r t c; do
		[ "$c" = "${cmd[*]}" ] || continue
		result=$r took=$t
		if [ "$r" = FAILED ]; then failures=$((failures + 1)); fi
	done <"$dir/$1.results"
}

parts=()
for part in ${PARTS:-$all}; do
	if [ "$part" = fleet ] || [ "$part" = seeds ]; then
		parts+=(${!part})
	elif [[ " $all " = *" $part "* ]]; then
		parts+=("$part")
	else
		echo "soak: unknown part $part; the parts are: $all (or seeds or fleet for all such parts)" >&2
		exit 2
	fi
done

trap 'echo "soak: interrupted; run the same command to resume" >&2; exit 130' INT TERM
mkdir -p "$dir"
if [[ $commit = *-dirty ]]; then rm -f "$dir"/*.results; fi
echo "soak: commit $commit, logs in $dir"
row='%-22s %-7s %8s  %s\n'
table=$(printf "$row" part result duration command) status=0 n=0
for part in "${parts[@]}"; do
	select_command "$part"
	last_result "$part"
	progress="soak: $(date +%T) part $((++n)) of ${#parts[@]}"
	if [ $result = passed ]; then
		echo "$progress: $part has already passed"
	else
		echo "$progress: ${cmd[*]}"
		run "$part"
		last_result "$part"
	fi
	table+=$'\n'$(printf "$row" "$part" $result "$took" "${cmd[*]}")
	if [ $result = FAILED ]; then
		status=1
		table+=$'\n'$(grep -E -m 5 -e '^seed [0-9]+:|--- (FAIL|SKIP)|^panic:|^make: \*' "$dir/$part.log" |
			sed -E 's/^ *(.{0,116}).*/    \1/')
	elif [ $failures -gt 0 ]; then
		status=1
		table+=$'\n'"    passed only on a retry, which is a failure; failed runs: $failures; see $dir/$part.failed-*.log"
	fi
done
printf '\nsoak: commit %s\n%s\n' "$commit" "$table" | tee "$dir/summary.txt"
exit $status
