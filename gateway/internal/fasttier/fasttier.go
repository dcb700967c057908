// Package fasttier executes a gateway's operations on an external backend of the fast tier, and keeps the statistics of
// the fast tier, whether its backend is external or embedded.
package fasttier

import (
	"context"

	"github.com/mortise-lock/mortise/gateway/core"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/fast"
	"github.com/prometheus/client_golang/prometheus"
)

// Config configures a Tier. All fields but Backend are required.
type Config struct {
	// Backend is nil if the shards' leaders store the fast locks.
	Backend fast.Backend
	// Post passes an input to the core.
	Post         func(core.Input)
	Registry     prometheus.Registerer
	GrantSeconds prometheus.Observer
}

// Tier is the fast tier of one gateway. It is safe for concurrent use.
type Tier struct {
	cfg     Config
	metrics *metrics
	names   *fastNames
}

// New returns a Tier, and registers its metrics.
func New(cfg Config) *Tier {
	return &Tier{cfg: cfg, metrics: newMetrics(cfg.Registry, cfg.GrantSeconds), names: newFastNames()}
}

// Execute starts the operations in the core's output, which end with ctx, and counts those that have finished. The core
// bounds the operations in progress.
func (t *Tier) Execute(ctx context.Context, out *core.Output, now core.Time) {
	for _, call := range out.Fast {
		go t.run(ctx, call)
	}
	for i := range out.FastOutcomes {
		t.metrics.count(&out.FastOutcomes[i])
	}
	t.names.observe(out.FastOutcomes, now)
}

func (t *Tier) run(ctx context.Context, call core.FastCall) {
	ctx, cancel := context.WithTimeout(ctx, core.FastTimeout)
	defer cancel()
	reply := &core.FastReply{ID: call.ID}
	if result, err := t.cfg.Backend.Do(ctx, call.Op); err != nil {
		reply.Failure = fast.BackendFailure(err)
	} else {
		reply.Result = &nodev1.FastResult{Ok: result.OK, Holder: result.Holder}
	}
	t.cfg.Post(core.Input{Kind: core.FastDone, Fast: reply})
}

// BusiestNames returns the names with the most acquires in the last minute.
func (t *Tier) BusiestNames(now core.Time) *nodev1.FastNames { return t.names.report(now) }
