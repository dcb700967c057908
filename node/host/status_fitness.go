package host

import (
	"cmp"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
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
	slowness   *placementv1.Slowness // nil unless the node is slow
}

// fitnessSampler measures a node's resources and links for its workers. It is not safe for concurrent use.
type fitnessSampler struct {
	n         *Node
	meter     lifecycle.SlownessMeter
	cpu, busy time.Duration // the CPU time at the last sample; its sum divided by the number of CPUs

	continued chan os.Signal
	// counters is the last reading while the node was strained, and pauseCause the latest cause that one showed.
	counters   pauseCounters
	pauseCause string
}

// watchFitness takes the first sample, and further ones in the background until the node stops.
func (n *Node) watchFitness() {
	s := &fitnessSampler{n: n, continued: make(chan os.Signal, 1)}
	s.sample()
	n.proc.work.Go(func() {
		signal.Notify(s.continued, syscall.SIGCONT)
		defer signal.Stop(s.continued)
		await.Every(n.proc.ctx, eventloop.TickInterval, s.sample)
	})
}

func (s *fitnessSampler) sample() {
	n, cfg := s.n, &s.n.proc.cfg
	r := lifecycle.Resources{
		Slowness: s.measureSlowness(), LowOnSpace: n.storage.log.LowOnSpace(),
		ShortOfMemory: cfg.Memory().GetPressure() != 0,
		CertificateExpired: slices.ContainsFunc(cfg.Certificates(), func(c *placementv1.Certificate) bool {
			return c.File == "cert_file" && c.NotAfterUnixMs < time.Now().UnixMilli()
		}),
	}
	f := &fitness{lowOnSpace: r.LowOnSpace, strained: r.Slowness.Strained(), delays: n.peers.conns.Delays()}
	if r.Slowness.Slow() {
		f.slowness = &placementv1.Slowness{
			LostPercent: uint32(100 * r.Slowness.Total()), Disk: r.Slowness.MostlyDisk(), Cause: s.pauseCause,
		}
		if !f.slowness.Disk {
			n.storage.log.ResetLatencies() // they include the pauses, and would blame the disk after those have ended
		}
	}
	f.impairment, f.cause = r.Impairment()
	switch previous := n.proc.fitness.Swap(f); {
	case f.cause == previous.cause:
	case f.cause == "":
		n.proc.log.Info("this node can lead shards again")
	default:
		n.proc.log.Warn("this node is impaired; handing its shards over to healthier nodes", "cause", f.cause)
	}
}

// measureSlowness also updates pauseCause. It reads the files for that only while the node is strained.
func (s *fitnessSampler) measureSlowness() lifecycle.Slowness {
	now := s.n.proc.cfg.now()
	cpu, majorFaults := resourceUsage()
	s.cpu, s.busy = cpu, s.busy+(cpu-s.cpu)/time.Duration(runtime.GOMAXPROCS(0))
	slowness := s.meter.Observe(now, s.busy, s.n.storage.log.SyncLatency())
	switch old := s.counters; {
	case !slowness.Strained() || slowness.MostlyDisk():
		s.counters, s.pauseCause = pauseCounters{}, ""
	case old.at == 0 || now-old.at >= causeWindow:
		root := os.DirFS("/")
		s.counters = pauseCounters{
			at: now, continued: old.continued, throttled: throttledTime(root), runnable: runnableTime(root),
			majorFaults: majorFaults,
		}
		select {
		case <-s.continued:
			s.counters.continued++
		default:
		}
		if old.at != 0 {
			s.pauseCause = cmp.Or(s.counters.causeSince(old), s.pauseCause)
		}
	}
	return slowness
}
