package diagnosis

import (
	"fmt"
	"strings"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// lowMemory reports the nodes and the standalone gateways that reject new locks for lack of memory, or soon will.
func lowMemory(s *State) []Finding {
	found := eachNode(nodeMemoryLow)(s)
	for _, g := range s.Cluster.Gateways {
		if g.Memory.GetNearLimit() && !g.Stopped && health.GatewayState(g) != health.Down {
			found = append(found, gatewayMemoryLow(g))
		}
	}
	return found
}

// gatewayMemoryLow returns only a warning, because clients can use the other gateways.
func gatewayMemoryLow(g *placementv1.GatewayStatus) Finding {
	effect := "; near the limit it will reject new locks."
	if g.Memory.Pressure == placementv1.MemoryPressure_MEMORY_PRESSURE_CRITICAL {
		effect = ", so it rejects all new locks."
	}
	cause := fmt.Sprintf("Gateway %s uses %d of its %d MiB of memory%s",
		g.Name, g.Memory.UsedBytes>>20, g.Memory.LimitBytes>>20, effect)
	return gatewayFinding(g, cause, "Raise its memory limit, or add gateways.")
}

func nodeMemoryLow(_ *State, n node) *Finding {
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
