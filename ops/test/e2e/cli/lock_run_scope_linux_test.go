//go:build system

package cli

import "testing"

func TestNestedRun(t *testing.T) {
	const inner = " --timeout 20s -- true"
	const limitOf = "mortise lock set-limit --reason test ${M##* } "
	for _, c := range []shellScenario{
		{"same lock", "$L $M" + inner + recordStatus + recordLock, "2 free"},
		{"through another lock", "$L mortise lock run $TMPDIR/other -- $M" + inner + recordStatus, "2"},
		{"exclusive in shared", "$M --shared -- $M" + inner + recordStatus, "2"},
		{"too many permits", "$M --permits 2/3 -- $M --permits 2/3" + inner + recordStatus, "2"},
		{"enough permits", "$M --permits 2/3 -- $M --permits 1/3" + inner + recordStatus, "0"},
		{"too many permits for a setting", limitOf + "1; $M --permits 1/3 -- $M --permits 1/3" + inner + recordStatus,
			"2"},
		{"permits without a limit", limitOf + "1; $M --permits 1 -- $M --permits 1" + inner + recordStatus, "2"},
		{"try", "$L $TRY" + recordStatus, "1"},
		{"daemon waits", `$M --allow-daemons -- sh -c '$L sh -c "echo ran >>out; : >ran" 2>log &
			until grep -q reentrant log; do sleep 0.02; done'
			@ran`, "ran"},
	} {
		t.Run(c.name, func(t *testing.T) { startShell(t, "mortise").run(c) })
	}
}

func TestKilledRunLeavesNoDeadlineFile(t *testing.T) {
	startShell(t, "mortise").run(shellScenario{steps: `$L job &
		@ready
		f=$(ls mortise-deadline-*) && echo created >>out; kill -9 $!
		while [ -e $f ]; do sleep 0.02; done`, want: "created"})
}
