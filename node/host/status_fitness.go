package host

import (
	"slices"
	"time"

	"github.com/mortise-lock/mortise/internal/network/relay/paths"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/eventloop"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/placement/load"
)

// fitness is the part of a worker's input that determines whether its replicas should lead. It is immutable.
type fitness struct {
	impairment load.Impairment
	cause      string
	lowOnSpace bool
	strained   bool
	delays     paths.Delays
}

// watchFitness takes the first sample, and further ones in the background until the node stops.
func (n *Node) watchFitness() {
	n.sampleFitness()
	n.proc.Every(eventloop.TickInterval, n.sampleFitness)
	n.proc.Work.Go(n.watchDelay)
}

func (n *Node) sampleFitness() {
	cfg, perf := &n.proc.Config, n.performance.Load()
	r := lifecycle.Resources{
		Slow: perf.impaired, LowOnSpace: n.storage.Log.LowOnSpace(),
		ShortOfMemory: cfg.Memory().GetPressure() != 0,
		CertificateExpired: slices.ContainsFunc(cfg.Certificates(), func(c *placementv1.Certificate) bool {
			return c.File == "cert_file" && c.NotAfterUnixMs < time.Now().UnixMilli()
		}),
	}
	f := &fitness{lowOnSpace: r.LowOnSpace, strained: perf.reading.Strained, delays: n.peers.Conns.Delays()}
	f.impairment, f.cause = r.Impairment()
	switch previous := n.fitness.Swap(f); {
	case f.cause == previous.cause:
	case f.cause == "":
		n.proc.Log.Info("this node can lead shards again")
	default:
		n.proc.Log.Warn("this node is impaired; handing its shards over to healthier nodes", "cause", f.cause)
	}
}
