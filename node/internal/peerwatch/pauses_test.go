package peerwatch

import (
	"strings"
	"testing"
	"testing/fstest"
	"time"
)

func TestPauseCause(t *testing.T) {
	for want, c := range map[string]pauseCounters{
		"signals":   {continued: 1, runnable: time.Second},
		"CPU limit": {throttled: time.Second, runnable: time.Second},
		"pages":     {majorFaults: 500},
		"host":      {runnable: time.Second, throttled: time.Millisecond, majorFaults: 3},
		"":          {runnable: time.Millisecond},
	} {
		c.at = time.Second
		if got := c.causeSince(pauseCounters{}); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%+v: got the cause %q, want %q", c, got, want)
		}
	}
}

func TestSchedulerCounters(t *testing.T) {
	const v1, v2 = "4:cpuset:/\n3:cpu,cpuacct:/a/b\n0::/\n", "0::/a/b\n"
	for _, c := range []struct{ cgroup, dir, stat string }{
		{v2, "a/b", "nr_throttled 7\nthrottled_usec 3000000\n"},
		{v1, "cpu/a/b", "nr_throttled 7\nthrottled_time 3000000000\n"},
		{v1, "cpu", "throttled_time 3000000000\n"},
	} {
		root := fstest.MapFS{
			"proc/self/cgroup":                     {Data: []byte(c.cgroup)},
			"sys/fs/cgroup/" + c.dir + "/cpu.stat": {Data: []byte(c.stat)},
			"proc/self/task/1/schedstat":           {Data: []byte("900 20 5\n")},
			"proc/self/task/2/schedstat":           {Data: []byte("900 30 5\n")},
		}
		throttled, runnable := throttledTime(root), runnableTime(root)
		if throttled != 3*time.Second || runnable != 50 {
			t.Errorf("%s: throttled for %v and runnable for %v, want 3s and 50ns", c.dir, throttled, runnable)
		}
	}
}
