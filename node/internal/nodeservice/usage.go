package nodeservice

import (
	"context"
	"slices"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/worker"
)

// usageLedger is a quota.Ledger that is safe for concurrent use. The zero value is ready to use.
type usageLedger struct {
	mu     sync.Mutex
	ledger *quota.Ledger // created by the first report, so that its rates do not cover the time before
}

func (u *usageLedger) sync(proc *process.Process, q *nodev1.SyncUsageRequest) *nodev1.SyncUsageResponse {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.ledger == nil {
		u.ledger = quota.NewLedger(proc.Uptime())
	}
	return u.ledger.Sync(proc.Uptime(), q)
}

// SyncUsage implements NodeService.
func (ns *Service) SyncUsage(_ context.Context, q *nodev1.SyncUsageRequest) (*nodev1.SyncUsageResponse, error) {
	mb := ns.member()
	if mb == nil {
		return nil, process.ErrNoCluster
	}
	if q.ClusterId != mb.ClusterID {
		return nil, status.Errorf(codes.FailedPrecondition, "this node belongs to cluster %s, not %.64s",
			mb.ClusterID, q.ClusterId)
	}
	r := ns.usage.sync(ns.proc, q)
	if slices.ContainsFunc(q.Accounts, (*nodev1.AccountReport).GetWantCounts) {
		for _, l := range mb.Workers.Loops {
			l.Call(func(w *worker.Worker) { w.AddCounts(q.Accounts, r.Accounts) })
		}
	}
	return r, nil
}
