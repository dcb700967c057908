package connlimit

import (
	"runtime"
	"syscall"
	"time"
)

const (
	// acceptBatch is the number of connections that a listener accepts before the other goroutines have a turn.
	acceptBatch = 16
	// starvedDelay is the scheduling delay above which the process counts as short of CPU, for the next starvedTime.
	// So does a process that its CPU quota throttles, which may cause only short delays.
	starvedDelay, starvedTime = 50 * time.Millisecond, 3 * time.Second
	// cpuPerConn is the process's CPU time per accepted connection while it is paced. A connection and its rejected
	// sessions take about a quarter of that.
	cpuPerConn = 10 * time.Millisecond
)

// pacer leaves new connections in the kernel's queue while the process lacks the CPU to serve them. Even a rejection
// needs a handshake, so only a client that waits there costs nothing. It is not safe for concurrent use.
type pacer struct {
	backlogged, throttled func() bool
	// These are replaced in tests.
	cpuTime func() time.Duration
	sleep   func(time.Duration) (late time.Duration)

	accepted     int
	batchCPU     time.Duration // at the start of the batch
	starvedUntil time.Time
}

func newPacer(backlogged, throttled func() bool) pacer {
	return pacer{backlogged: backlogged, throttled: throttled, cpuTime: cpuTime, sleep: sleep}
}

// active reports whether connections are being paced.
func (p *pacer) active() bool { return time.Now().Before(p.starvedUntil) && p.backlogged() }

// wait returns when the next connection may be served.
func (p *pacer) wait() {
	if p.accepted++; p.accepted%acceptBatch != 0 {
		return
	}
	for pause := time.Duration(0); ; pause = starvedDelay {
		if p.sleep(pause) > starvedDelay || p.throttled != nil && p.throttled() {
			p.starvedUntil = time.Now().Add(starvedTime)
		}
		cpu := p.cpuTime()
		if !p.active() || cpu-p.batchCPU >= acceptBatch*cpuPerConn {
			p.batchCPU = cpu
			return
		}
	}
}

// sleep waits for d and then for the runnable goroutines, and returns how much longer than d that took.
func sleep(d time.Duration) (late time.Duration) {
	began := time.Now()
	time.Sleep(d)
	runtime.Gosched()
	return time.Since(began) - d
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // fails only for invalid arguments
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
