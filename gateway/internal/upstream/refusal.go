package upstream

import (
	"sync"

	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/network/rpc"
)

// seedErrors has the last error of each seed that gives the gateway no placement map. It is safe for concurrent use.
type seedErrors struct{ bySeed sync.Map }

// record notes why a map watch has ended. Once a gateway has joined, only a seed of another cluster is a refusal; the
// node streams report other outages.
func (s *seedErrors) record(seed string, err error, joined bool) {
	if joined && !rpc.IsOtherCluster(err) {
		s.bySeed.Delete(seed)
	} else {
		s.bySeed.Store(seed, err)
	}
}

// Refusal returns why the seeds give the gateway no placement map, or "". It prefers a seed that has answered.
func (c *Cluster) Refusal() (reason string) {
	if c.cfg.ReachesLeader() {
		return ""
	}
	for _, seed := range c.cfg.Seeds {
		stored, _ := c.seedErrors.bySeed.Load(seed)
		err, failed := stored.(error)
		if !failed {
			continue
		}
		if c.cfg.Local != nil && !rpc.IsConnectionError(err) {
			return status.Convert(err).Message() // the explanation of its own node
		}
		reason = "this gateway gets no placement map from " + seed + ": " + status.Convert(err).Message()
		if rpc.IsOtherCluster(err) {
			return reason + "; correct gateway.seeds, or restart the gateway with an empty data_dir"
		}
		if !rpc.IsDialError(err) {
			break
		}
	}
	return reason
}
