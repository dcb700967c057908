package host

import (
	"slices"
	"time"

	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/placement/relay/paths"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// fitnessInterval is the time between two calls of sampleFitness.
const fitnessInterval = 250 * time.Millisecond

// fitness is the part of a worker's input that determines whether its replicas should lead. It is immutable.
type fitness struct {
	impairment load.Impairment
	cause      string
	lowOnSpace bool
	delays     paths.Delays
}

// sampleFitness measures the node's resources and links for the workers.
func (n *Node) sampleFitness() {
	cfg := &n.proc.cfg
	r := lifecycle.Resources{
		SyncLatency: n.storage.log.SyncLatency(), LowOnSpace: n.storage.log.LowOnSpace(),
		ShortOfMemory: cfg.Memory().GetPressure() != 0,
		CertificateExpired: slices.ContainsFunc(cfg.Certificates(), func(c *placementv1.Certificate) bool {
			return c.File == "cert_file" && c.NotAfterUnixMs < time.Now().UnixMilli()
		}),
	}
	f := &fitness{lowOnSpace: r.LowOnSpace, delays: n.peers.conns.Delays()}
	f.impairment, f.cause = r.Impairment()
	switch previous := n.proc.fitness.Swap(f); {
	case f.cause == previous.cause:
	case f.cause == "":
		n.proc.log.Info("this node can lead shards again")
	default:
		n.proc.log.Warn("this node is impaired; handing its shards over to healthier nodes", "cause", f.cause)
	}
}
