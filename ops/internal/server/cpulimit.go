package server

import (
	"log/slog"
	"runtime"

	"github.com/mortise-lock/mortise/ops/internal/cgroup"
)

// cpuLimit returns a function that reads the number of cores that the process may use, which can be a fraction and can
// change. GOMAXPROCS alone would overstate a small quota, because the runtime rounds it up to at least two cores.
func cpuLimit(log *slog.Logger) func() float64 {
	self, err := cgroup.Self()
	if err != nil {
		log.Warn("cannot read the cgroup's CPU quota; set limits.sessions if there is one", "error", err)
	}
	return func() float64 {
		return min(float64(min(runtime.NumCPU(), runtime.GOMAXPROCS(0))), self.Cores()) // NumCPU follows the affinity
	}
}
