package diagnosis

import (
	"fmt"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

func memoryLow(_ *State, n node) *Finding {
	m := n.status.GetMemory()
	if m.GetPressure() == 0 && !m.GetNearLimit() {
		return nil
	}
	f := &Finding{
		Severity: Warning,
		Cause:    fmt.Sprintf("Node %s uses %d of its %d MiB of memory", n.Name, m.UsedBytes>>20, m.LimitBytes>>20),
		Advice:   "End the sessions of a client that leaks locks. Otherwise raise the memory limit, or add nodes.",
		Commands: []string{command("session ls", "")},
	}
	switch clients := strings.Join(m.LargestClients, ", "); {
	case m.Pressure == placementv1.MemoryPressure_MEMORY_PRESSURE_CRITICAL:
		f.Severity, f.Cause = Critical, f.Cause+", so its shards reject all new locks."
		if clients != "" {
			f.Cause += fmt.Sprintf(" Its largest clients are %s.", clients)
		}
	case clients != "":
		f.Cause += fmt.Sprintf(", so its shards reject the new locks of those who use most of it: %s.", clients)
	default:
		f.Cause += "; near the limit its shards will reject new locks."
	}
	return f
}
