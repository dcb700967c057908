//go:build system

package machine

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"syscall"
	"testing"
	"time"
)

// starvedEnv makes TestRealProcesses act as the test that its parent starves.
const starvedEnv = "MORTISE_MACHINE_STARVED"

// spin keeps a CPU busy for as long as the process $0 exists.
const spin = `while kill -0 $0; do :; done`

func TestRealProcesses(t *testing.T) {
	if os.Getenv(starvedEnv) != "" {
		loseWhileStarved(t)
		return
	}
	Watch(t)
	var busy []int
	for range 4 * runtime.NumCPU() { // enough to take the machine from other programs too
		cmd := exec.Command("sh", "-c", spin, fmt.Sprint(os.Getpid()))
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			cmd.Process.Kill()
			cmd.Wait()
		})
		busy = append(busy, cmd.Process.Pid)
	}
	busy = append(busy, startOrphan(t))

	// The busy processes are children of this process, and siblings of the starved test.
	cmd := exec.Command(os.Args[0], "-test.v", "-test.run=^TestRealProcesses$")
	cmd.Env = append(os.Environ(), starvedEnv+"=1")
	out, _ := cmd.CombinedOutput() // two subtests must fail
	for _, want := range []string{
		`--- SKIP: \S+/loss `, `: inconclusive: first lease`, `: inconclusive: second lease`, `the test continued`,
		`--- FAIL: \S+/violation `, `--- FAIL: \S+/earlier `, `: machine: starved: true`,
	} {
		if !regexp.MustCompile(want).Match(out) {
			t.Errorf("the starved test's output does not match %s:\n%s", want, out)
		}
	}

	// Other programs may starve this process as well, so the check is of the attribution and not of the verdict.
	s, err := readSample()
	if err != nil {
		t.Fatal(err)
	}
	ofBusy := sample{processes: map[int]process{}}
	for _, pid := range busy {
		if s.processes[pid].self == 0 {
			t.Errorf("process %d has used no CPU time", pid)
		}
		ofBusy.processes[pid] = s.processes[pid]
	}
	if in := attribute(sample{}, ofBusy); in.foreign != 0 || in.idle != 0 {
		t.Errorf("the test's own processes count as %v foreign and %v idle", in.foreign, in.idle)
	}
}

// startOrphan starts a busy process whose parent exits at once.
func startOrphan(t *testing.T) (pid int) {
	out, err := exec.Command("sh", "-c", "("+spin+") >/dev/null 2>&1 & echo $!", fmt.Sprint(os.Getpid())).Output()
	if err == nil {
		_, err = fmt.Sscan(string(out), &pid)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { syscall.Kill(pid, syscall.SIGKILL) })
	return pid
}

func loseWhileStarved(t *testing.T) {
	start := time.Now()
	Watch(t)
	for tick := time.Tick(samplePeriod); time.Since(start) < 3*window; <-tick {
		if watcherOf(t).measure(start, time.Now()).starved {
			break
		}
	}
	t.Run("loss", func(t *testing.T) {
		LostLeasef(t, "first lease")
		LostLeasef(t, "second lease")
		t.Log("the test continued")
	})
	t.Run("violation", func(t *testing.T) {
		LostLeasef(t, "a lease")
		t.Error("two holders")
	})
	t.Run("earlier", func(t *testing.T) { LostLeaseBetweenf(t, start, start, "a lease") })
}
