package model

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const (
	// trustRenewed selects a unary client that ignores the checksum. It depends on the records of losses and moves.
	trustRenewed = "SWEEP NO_CHECKSUM NO_EVICTION "
	// emptyRegistration selects a protocol that renews a frozen hold through an empty registration at the destination.
	emptyRegistration = trustRenewed + "NO_ADMIN LEASE_AT_FREEZE NO_SECOND_PROBE "
)

var (
	marker = regexp.MustCompile(`"reached: " "([^"]+)"`)
	states = regexp.MustCompile(`\d+ states, stored`)
)

// TestProtocol searches the whole state space of each configuration.
func TestProtocol(t *testing.T) {
	for _, c := range []struct{ name, switches, optimize string }{
		{"Stream", "STREAM", "-O1"},
		{"Unary", "SWEEP", "-O0"},
		{"UnaryWithoutChecksum", trustRenewed, "-O0"},
		{"Recovery", "RECOVERY", "-O0"},
		// The control of TestRemovedFix/IdleTimeoutBeforeImport: that violation needs the idle timeout.
		{"EmptyRegistrationWithoutIdleTimeout", emptyRegistration + "NO_IDLE_TIMEOUT SPANS=1", "-O0"},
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
		{"FrozenSpanNotRenewed", "STREAM LEASE_AT_FREEZE", "RENEWAL"},
		{"IncomingHoldNotListed", "STREAM OMIT_INCOMING", "RENEWAL"},
		{"IncomingHoldExpires", "STREAM NO_ADMIN EXPIRE_INCOMING", "EXCLUSION"},
		{"IncomingSpanServed", "STREAM SERVE_INCOMING", "EXCLUSION"},
		{"NoRemainder", "STREAM NO_ADMIN NO_REMAINDER", "EXCLUSION"},
		{"PurgeKeepsEpoch", "STREAM NO_ADMIN NO_PURGE_EPOCH", "EXCLUSION"},
		{"ActivateKeepsEpoch", "NO_ADMIN NO_ACTIVATE_EPOCH", "EXCLUSION"},
		{"RevokedHoldEndsAtOnce", "STREAM NO_REVOKED_DELAY", "EXCLUSION"},
		{"IdleTimeoutBeforeImport", emptyRegistration, "EXCLUSION"},
		{"IdleTimeoutDuringSweep", trustRenewed + "NO_ADMIN NO_SECOND_PROBE", "EXCLUSION"},
		{"EvictionWithoutChecksum", "SWEEP NO_ADMIN NO_CHECKSUM", "EXCLUSION"},
		{"RecoveryWithoutPeer", "RECOVERY RECOVER_ALONE", "SINGLE_OWNER"},
		{"ImportAfterSeal", "RECOVERY NO_FENCE", "MAP_OWNER"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			report, _ := search(t, c.switches+" SPANS=1 PROPERTY="+c.property, "-O0")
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
			t.Skipf("%s is not installed; run `make deps` as root", tool)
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
