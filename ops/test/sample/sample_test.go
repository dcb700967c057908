package sample

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// childEnv marks a process in which TestSelect observes the selection.
const childEnv = "SAMPLE_TEST_CHILD"

func TestMain(m *testing.M) {
	if os.Getenv(childEnv) != "" {
		Add(TestFirst, TestSecond)
	}
	Select()
	m.Run()
}

func TestFirst(*testing.T)       {}
func TestFirstPrefix(*testing.T) {}
func TestSecond(*testing.T)      {}

func TestSelect(t *testing.T) {
	if os.Getenv(childEnv) != "" {
		return
	}
	for flags, want := range map[string]string{
		"":                               "First FirstPrefix Second Select",
		"-test.short":                    "First Second",
		"-test.short -test.run=Prefix":   "FirstPrefix",
		"-test.short -test.skip=Second":  "First",
		"-omit-sample":                   "FirstPrefix Select",
		"-omit-sample -test.skip=Select": "FirstPrefix",
	} {
		cmd := exec.Command(os.Args[0], strings.Fields("-test.v "+flags)...)
		cmd.Env = append(os.Environ(), childEnv+"=1")
		out, err := cmd.CombinedOutput()
		var passed []string
		for _, m := range regexp.MustCompile(`--- PASS: Test(\w+)`).FindAllSubmatch(out, -1) {
			passed = append(passed, string(m[1]))
		}
		if got := strings.Join(passed, " "); err != nil || got != want {
			t.Errorf("with %q: got %q (%v), want %q:\n%s", flags, got, err, want, out)
		}
	}
}
