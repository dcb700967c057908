package server

import (
	"fmt"
	"os"
	"runtime"
	"runtime/metrics"
	"sync"
	"syscall"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// cpuWindow is the shortest period over which the CPU usage is averaged.
const cpuWindow = 2 * time.Second

// cpuMeter measures the process's CPU usage between calls. It is safe for concurrent use.
type cpuMeter struct {
	mu    sync.Mutex
	at    time.Time
	used  time.Duration
	cores float64
}

func (m *cpuMeter) read() float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	var r syscall.Rusage
	if elapsed := time.Since(m.at); elapsed >= cpuWindow && syscall.Getrusage(syscall.RUSAGE_SELF, &r) == nil {
		used := time.Duration(r.Utime.Nano() + r.Stime.Nano())
		m.at, m.used, m.cores = time.Now(), used, float64(used-m.used)/float64(elapsed)
	}
	return m.cores
}

// residentBytes returns the process's resident set size or, without procfs, the memory that the Go runtime holds.
func residentBytes() uint64 {
	var size, resident uint64
	statm, _ := os.ReadFile("/proc/self/statm") // an error leaves nothing to scan
	if _, err := fmt.Sscan(string(statm), &size, &resident); err == nil {
		return resident * uint64(os.Getpagesize())
	}
	s := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(s)
	return s[0].Value.Uint64() - s[1].Value.Uint64()
}

func (s *Server) processStatus() *placementv1.ProcessStatus {
	return &placementv1.ProcessStatus{
		CpuCores: s.cpu.read(), Cpus: uint32(runtime.GOMAXPROCS(0)), ResidentBytes: residentBytes(),
		ReloadErrors: s.watcher.errors(), SharedSettings: s.sharedSettings(),
	}
}
