//go:build system

package model

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The configurations; the package comment describes them. A mutant is one of them plus one switch, so TestProtocol
// shows that this switch causes the violation.
const (
	tagsMigration  = "SPANS=1 "
	tagsRegrant    = "SPANS=0 GRANTS=2 "
	tagsCompact    = "COMPACT GRANTS=2 "
	tagsRecovery   = "RECOVERY SPANS=0 GRANTS=2 "
	tagsSeal       = "RECOVERY COMPACT SPANS=1 "
	doubleRecovery = "RECOVERY COMPACT BY_NAME LOSSES=2 "

	suspendMigration = "SUSPEND " + tagsMigration
	suspendRecovery  = "SUSPEND " + tagsRecovery
	suspendSeal      = "SUSPEND " + tagsSeal

	checkpoints = "CHECKPOINTS "
)

var (
	marker = regexp.MustCompile(`"reached: " "([^"]+)"`)
	states = regexp.MustCompile(`\d+ states, stored`)
)

// TestProtocol searches the whole state space of each configuration. Each search must also pass the reach markers, so a
// model that cannot progress fails.
func TestProtocol(t *testing.T) {
	for _, c := range []struct{ name, switches, optimize string }{
		{"TagsMigration", tagsMigration, "-O0"},
		{"TagsRegrant", tagsRegrant, "-O0"},
		{"TagsCompact", tagsCompact, "-O1"},
		{"TagsRecovery", tagsRecovery, "-O0"},
		{"TagsSeal", tagsSeal, "-O1"},
		{"DoubleRecovery", doubleRecovery, "-O1"},
		{"SuspendMigration", suspendMigration, "-O0"},
		{"SuspendRecovery", suspendRecovery, "-O0"},
		{"SuspendSeal", suspendSeal, "-O0"},
		{"Checkpoints", checkpoints, "-O0"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			report, source := search(t, c.switches, c.optimize)
			// Spin reports no errors after a truncated search too.
			if !strings.Contains(report, "errors: 0\n") || !strings.Contains(report, "Full statespace search") ||
				strings.Contains(report, "not completed") || strings.Contains(report, "too small") {
				t.Fatalf("-D %s: want a complete search without errors; README.md shows how to print the trace:\n%s",
					c.switches, report)
			}
			markers := marker.FindAllStringSubmatch(source, -1)
			if len(markers) == 0 {
				t.Fatal("the verifier has no reachability markers")
			}
			for _, m := range markers {
				if !strings.Contains(report, "reached: "+m[1]+"\n") {
					t.Errorf("the search never reached %s", m[1])
				}
			}
			t.Log(states.FindString(report))
		})
	}
}

// TestRemovedFix checks that the protocol violates a property without each of its rules.
func TestRemovedFix(t *testing.T) {
	for _, c := range []struct{ name, switches, property string }{
		{"IncomingHoldExpires", tagsMigration + "NO_ADMIN EXPIRE_INCOMING", "EXCLUSION"},
		{"IncomingSpanServed", tagsMigration + "SERVE_INCOMING", "EXCLUSION"},
		{"NoRemainder", tagsMigration + "NO_ADMIN NO_REMAINDER", "EXCLUSION"},
		{"RevokedHoldEndsAtOnce", tagsMigration + "NO_REVOKED_DELAY", "EXCLUSION"},

		// The cases of T4, except the timeout of an uncollected grant. The model raises no epoch for that timeout, and
		// is still safe: a poll collects the grant that it returns, and a hold check never reports an uncollected grant
		// as held, so no lease depends on that event.
		{"ForcedReleaseKeepsTag", tagsRegrant + "NO_FORCE_EPOCH", "EXCLUSION"},
		{"ReleaseByTokenKeepsTag", tagsRegrant + "NO_RELEASE_EPOCH", "EXCLUSION"},
		{"PurgeKeepsTag", tagsMigration + "NO_PURGE_EPOCH", "EXCLUSION"},
		{"PromotionKeepsTag", tagsMigration + "NO_ASSIGN_EPOCH", "EXCLUSION"},
		{"RecoveryKeepsTag", tagsRecovery + "NO_EPOCH_JUMP", "EXCLUSION"},
		{"GatewayCancelsUnderCallerID", tagsRegrant + "GATEWAY_CANCELS", "EXCLUSION"},

		{"RegistrationNumberReused", tagsRegrant + "REUSE_REGISTRATION", "EXCLUSION"},
		{"CacheMissAffectsNone", tagsRegrant + "MISS_AFFECTS_NONE", "EXCLUSION"},
		{"HoldCheckIgnoresToken", tagsRegrant + "HOLD_CHECK_ANY_TOKEN", "EXCLUSION"},
		{"HoldCheckReportsUncollectedGrant", tagsRecovery + "HOLD_CHECK_UNCOLLECTED", "EXCLUSION"},
		{"FirstHoldStartsNoLease", tagsRegrant + "NO_FIRST_HOLD_LEASE", "EXCLUSION"},
		{"ActivateKeepsEpoch", tagsMigration + "NO_ACTIVATE_EPOCH", "EXCLUSION"},

		{"SuspendedHoldIsNamed", suspendRecovery + "NAME_SUSPENDED", "RESUMPTION"},
		{"SuspendedHoldFollowsLateNaming", suspendRecovery + "LATE_NAMING", "RESUMPTION"},
		{"SuspensionOutlastsRecovery", suspendRecovery + "NO_EPOCH_JUMP", "RESUMPTION"},
		{"SuspensionOutlastsForcedRelease", suspendMigration + "NO_FORCE_EPOCH", "RESUMPTION"},
		{"PromotionAwaitsOnlyTheLease", suspendMigration + "SHORT_WAIT", "RESUMPTION"},

		{"RenewalBeyondCheckpoint", checkpoints + "RENEW_BEYOND", "EXCLUSION"},
		{"RenewalBeyondProposedCheckpoint", checkpoints + "RENEW_DURING_SET", "EXCLUSION"},
		{"RenewalBeforeCheckpointIsCleared", checkpoints + "RENEW_DURING_CLEAR", "EXCLUSION"},
		{"GrantBeyondCheckpoint", checkpoints + "GRANT_BEYOND", "EXCLUSION"},
		{"CheckpointMeasuredFromProposal", checkpoints + "GRANT_FROM_PROPOSAL", "EXCLUSION"},
		{"ImportKeepsCheckpoint", checkpoints + "IMPORT_KEEPS_CHECKPOINT", "EXCLUSION"},
		{"CheckpointIgnoresEpoch", checkpoints + "SET_IGNORES_EPOCH", "EXCLUSION"},
		{"RecoveryKeepsCheckpoint", checkpoints + "RECOVERY_KEEPS_CHECKPOINT", "EXCLUSION"},
		{"OnlyTransfersCheckpoint", checkpoints + "NO_INHERITED_CHECKPOINT", "EXPIRY"},
		{"CheckpointWithoutTimeEntries", checkpoints + "NO_TIME_ENTRIES", "EXPIRY"},

		{"ImportKeepsTokenCounter", tagsMigration + "NO_IMPORT_COUNTER", "TOKENS"},
		{"PromotionKeepsTokenCounter", tagsMigration + "NO_ASSIGN_COUNTER", "TOKENS"},
		{"RecoveryKeepsTokenCounter", tagsRecovery + "NO_RECOVERY_COUNTER", "TOKENS"},

		{"RecoveryWithoutPeer", doubleRecovery + "RECOVER_ALONE", "SINGLE_OWNER"},
		{"ImportAfterSeal", doubleRecovery + "NO_FENCE", "MAP_OWNER"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			report, _ := search(t, c.switches+" PROPERTY="+c.property, "-O0")
			if !strings.Contains(report, "assertion violated") || strings.Contains(report, "invalid array index") {
				t.Fatalf("-D %s: want a violation of %s:\n%s", c.switches, c.property, report)
			}
		})
	}
}

// search builds and runs Spin's verifier with the given preprocessor switches. It returns the verifier's report and the
// source of its transitions.
func search(t *testing.T, switches, optimize string) (report, source string) {
	for _, tool := range []string{"spin", "gcc"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("%s is not installed; run `make tools` as root", tool)
		}
	}
	dir := t.TempDir()
	// Spin writes next to the model. Reading the files here also makes them inputs of the test cache.
	if err := os.CopyFS(dir, os.DirFS(".")); err != nil {
		t.Fatal(err)
	}
	run := func(name string, args ...string) string {
		cmd := exec.CommandContext(t.Context(), name, args...)
		cmd.Dir = dir
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", cmd, err, out)
		}
		return string(out)
	}
	var args []string
	for s := range strings.FieldsSeq(switches) {
		args = append(args, "-D"+s)
	}
	if out := run("spin", append(args, "-a", "mortise.pml")...); out != "" {
		t.Fatalf("spin: %s", out)
	}
	run("gcc", optimize, "-w", "-DSAFETY", "-DMEMLIM=1024", "-o", "pan", "pan.c")
	transitions, err := os.ReadFile(filepath.Join(dir, "pan.m"))
	if err != nil {
		t.Fatal(err)
	}
	return run("./pan", "-n", "-w22"), string(transitions)
}
