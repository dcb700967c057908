package host

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// latencies are the node's latency histograms. Safe for concurrent use.
type latencies struct {
	sync, step latencyHistogram
}

func newLatencies() latencies {
	histogram := func(name, help string) latencyHistogram {
		h := prometheus.NewHistogram(prometheus.HistogramOpts{
			Namespace: "mortise", Subsystem: "node", Name: name, Help: help,
			Buckets: prometheus.ExponentialBuckets(62.5e-6, 2, 18), // up to 8.192 s
		})
		return latencyHistogram{h}
	}
	return latencies{
		sync: histogram("sync_seconds", "Latency of writing and syncing one batch of the log."),
		step: histogram("step_seconds", "Duration of one worker step, including the dispatch of its output."),
	}
}

type latencyHistogram struct{ seconds prometheus.Histogram }

func (h latencyHistogram) observe(d time.Duration) { h.seconds.Observe(d.Seconds()) }
