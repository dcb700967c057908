package machine

import (
	"errors"
	"io/fs"
	"os"
	"sync"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

const (
	tick         = 10 * time.Millisecond // USER_HZ
	kernelThread = 0x00200000            // PF_KTHREAD
	lowestNice   = 19
)

// markDescendants gives this process a unique RLIMIT_RSS, and returns the limit. Linux does not enforce the limit, but
// shows it in /proc/PID/stat and passes it on to children, so the limit identifies even the orphans of the test.
var markDescendants = sync.OnceValues(func() (uint64, error) {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_RSS, &limit); err != nil {
		return 0, err
	}
	limit.Cur = 1<<31 + uint64(os.Getpid()) // fits the limit of a 32-bit system
	return limit.Cur, unix.Setrlimit(unix.RLIMIT_RSS, &limit)
})

func readSample() (sample, error) {
	s := sample{begin: time.Now(), processes: map[int]process{}}
	mark, err := markDescendants()
	if err != nil {
		return s, err
	}
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return s, err
	}
	stat, err := proc.Stat()
	if err != nil {
		return s, err
	}
	seconds := func(n float64) time.Duration { return time.Duration(n * float64(time.Second)) }
	cpu := stat.CPUTotal
	s.cpus, s.idle = len(stat.CPU), seconds(cpu.Idle+cpu.Iowait)
	s.steal, s.niced = seconds(cpu.Steal), seconds(cpu.Nice)
	s.work = seconds(cpu.User + cpu.Nice + cpu.System + cpu.IRQ + cpu.SoftIRQ + cpu.Iowait)

	// With autogroups, Linux divides the CPU among sessions first, so a low priority in another session yields nothing.
	session, err := unix.Getsid(0)
	if err != nil {
		return s, err
	}
	all, err := proc.AllProcs()
	if err != nil {
		return s, err
	}
	for _, entry := range all {
		st, err := entry.Stat()
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) || errors.Is(err, unix.ESRCH) {
			continue // the process has exited or is hidden
		} else if err != nil {
			return s, err // in the next sample, the whole time of an omitted process would seem new
		}
		if st.State == "X" {
			continue // the process is being reaped, and its counters may be zero already
		}
		p := process{
			parent: st.PPID, started: st.Starttime, class: foreign,
			self: time.Duration(st.UTime+st.STime) * tick, reaped: time.Duration(st.CUTime+st.CSTime) * tick,
		}
		switch {
		case st.RSSLimit == mark || st.Flags&kernelThread != 0:
			p.class = own
		case st.Session == session && (st.Nice == lowestNice || st.Policy == unix.SCHED_IDLE):
			p.class = spare
		}
		s.processes[st.PID] = p
	}
	self := os.Getpid()
	for pid, p := range s.processes { // a descendant that started before the first Watch has no mark
		for ancestor := range ancestors(s.processes, pid) {
			if ancestor == self {
				p.class = own
				s.processes[pid] = p
			}
		}
	}
	for pid := range ancestors(s.processes, self) { // an ancestor may have reaped orphans of the test
		if p, ok := s.processes[pid]; ok {
			p.reaped = 0
			s.processes[pid] = p
		}
	}
	s.end = time.Now()
	return s, nil
}
