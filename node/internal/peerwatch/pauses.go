package peerwatch

import (
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// swapFaults is the rate of major page faults, per second, from which the process counts as swapping.
const swapFaults = 20

// pauseCounters is what the operating system has recorded about the times in which the process did not run. A counter
// that the system does not provide stays 0.
type pauseCounters struct {
	at          time.Duration
	continued   uint64        // SIGCONT signals
	throttled   time.Duration // by the CPU limit of the cgroup
	runnable    time.Duration // threads waiting for a CPU
	majorFaults int64
}

// causeSince returns the reason for the pauses since an earlier reading, or "" if the counters show none. A frozen
// cgroup, a debugger and a paused virtual machine leave no trace.
func (c pauseCounters) causeSince(old pauseCounters) string {
	switch elapsed := c.at - old.at; {
	case c.continued > old.continued:
		return "signals stop and continue it"
	case c.throttled-old.throttled > elapsed/20: // lower, because each throttled thread also counts as runnable
		return "the CPU limit of its cgroup throttles it"
	case float64(c.majorFaults-old.majorFaults) > swapFaults*elapsed.Seconds():
		return "it waits for pages that were evicted from memory"
	case c.runnable-old.runnable > elapsed/4:
		return "it waits for a CPU of its host"
	}
	return ""
}

// resourceUsage returns the CPU time and the major page faults of the process.
func resourceUsage() (cpu time.Duration, majorFaults int64) {
	var r syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &r) // fails only for invalid arguments
	return time.Duration(r.Utime.Nano() + r.Stime.Nano()), r.Majflt
}

// CPUTime returns the total CPU time of the process.
func (*Watch) CPUTime() time.Duration {
	cpu, _ := resourceUsage()
	return cpu
}

// runnableTime returns the total time for which the threads of the process have waited for a CPU.
func runnableTime(root fs.FS) (total time.Duration) {
	files, _ := fs.Glob(root, "proc/self/task/*/schedstat") // the pattern is valid
	for _, name := range files {
		if fields := readFields(root, name); len(fields) > 1 {
			ns, _ := strconv.ParseInt(fields[1], 10, 64)
			total += time.Duration(ns)
		}
	}
	return total
}

// throttledTime returns the total time for which the CPU limit of the process's cgroup has stopped it.
func throttledTime(root fs.FS) time.Duration {
	for _, line := range readFields(root, "proc/self/cgroup") {
		_, line, _ = strings.Cut(line, ":")
		controllers, group, _ := strings.Cut(line, ":")
		mount, key, unit := "sys/fs/cgroup", "throttled_usec", time.Microsecond
		if slices.Contains(strings.Split(controllers, ","), "cpu") { // cgroup v1
			mount, key, unit = "sys/fs/cgroup/cpu", "throttled_time", time.Nanosecond
		} else if controllers != "" {
			continue
		}
		// A container may have its own cgroup mounted in place of the root.
		for _, dir := range []string{path.Join(mount, group), mount} {
			stat := readFields(root, path.Join(dir, "cpu.stat"))
			if i := slices.Index(stat, key); i >= 0 && i+1 < len(stat) {
				n, _ := strconv.ParseInt(stat[i+1], 10, 64)
				return time.Duration(n) * unit
			}
		}
	}
	return 0
}

// readFields returns the words of a file, or none if it cannot be read.
func readFields(root fs.FS, name string) []string {
	data, _ := fs.ReadFile(root, name)
	return strings.Fields(string(data))
}
