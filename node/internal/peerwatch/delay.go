package peerwatch

import (
	"cmp"
	"math/rand/v2"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/network/peertable"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/lifecycle"
)

// maxSampleInterval bounds the random time between two samples of the delay. Samples at a fixed interval could all fall
// into the part of a CPU quota's period in which the process runs.
const maxSampleInterval = 500 * time.Millisecond

// performance describes how well the node serves. It is immutable.
type performance struct {
	reading  lifecycle.Reading
	cores    float64
	slowness *placementv1.Slowness // nil unless the node is slow
	impaired bool                  // Slowness.Impairs
}

// delaySampler measures the node's delay, and compares it with those of its peers. It is not safe for concurrent use.
type delaySampler struct {
	*Watch
	meter      lifecycle.DelayMeter
	comparison lifecycle.Comparison
	rtt        time.Duration // Delay.Network, as of the last reading

	continued chan os.Signal
	// pauseCause is the first cause that the counters showed. They show less once the node has lost its work.
	counters   pauseCounters
	pauseCause string
}

// watchDelay updates the node's performance until the node stops.
func (w *Watch) watchDelay() {
	s := &delaySampler{Watch: w, continued: make(chan os.Signal, 1)}
	signal.Notify(s.continued, syscall.SIGCONT)
	defer signal.Stop(s.continued)
	for {
		start, interval := time.Now(), rand.N(maxSampleInterval)
		if !await.Sleep(w.Proc.Ctx, interval) {
			return
		}
		s.sample(time.Since(start) - interval)
	}
}

// sample takes the time by which the sampler's timer fired late.
func (s *delaySampler) sample(late time.Duration) {
	now := s.Proc.Config.Now()
	cpu, _ := resourceUsage()
	r, ok := s.meter.Observe(now, cpu,
		lifecycle.Delay{Process: late, Disk: s.Storage.Log.SyncLatency(), Network: s.rtt})
	if !ok {
		return
	}
	peers := lifecycle.Peers(s.Maps.Get(), s.Proc.Self().Node)
	s.rtt = lowestRTT(s.Peers.Conns.Links(), peers)
	paused := r.Typical.Paused()
	if paused && r.LongWaits {
		s.Storage.Log.ResetLatencies() // they include the pauses, and would blame the disk after those have ended
	}
	p := &performance{reading: r, cores: s.Proc.Config.Cores()}
	slow := s.comparison.Update(now, r, p.cores, lifecycle.Reports(&s.current.Load().view, peers))
	p.impaired = slow.Impairs()
	if slow == nil {
		s.counters, s.pauseCause = pauseCounters{}, ""
	} else {
		if r.Paused && s.pauseCause == "" {
			s.findPauseCause(now)
		}
		p.slowness = &placementv1.Slowness{
			DelayUs: uint64(slow.Delay.Total().Microseconds()), PeerDelayUs: uint64(slow.PeerDelay.Microseconds()),
			Resource: slow.Resource, Cause: s.pauseCause, LongPauses: paused && r.LongWaits,
			RetainedForMs: uint64(slow.RetainedFor.Milliseconds()),
		}
	}
	s.performance.Store(p)
}

// lowestRTT returns the lowest RTT of the working links to the given nodes, or 0 if there is none.
func lowestRTT(links []*placementv1.Link, nodes []uint64) (lowest time.Duration) {
	for _, l := range links {
		rtt, silent := time.Duration(l.RttUs)*time.Microsecond, time.Duration(l.SilentMs)*time.Millisecond
		if rtt > 0 && silent < peertable.ProbeTimeout && slices.Contains(nodes, l.Node) {
			lowest = min(cmp.Or(lowest, rtt), rtt)
		}
	}
	return lowest
}

// findPauseCause updates pauseCause. Only the text of the finding depends on it.
func (s *delaySampler) findPauseCause(now time.Duration) {
	old, root := s.counters, os.DirFS("/")
	_, majorFaults := resourceUsage()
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
		s.pauseCause = s.counters.causeSince(old)
	}
}
