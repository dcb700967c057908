package worker

import (
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
	"github.com/mortise-lock/mortise/shard"
)

// usageScanRecords bounds the records that one call of AddLimitUsage visits.
const usageScanRecords = 1 << 14

// limitUsage sums a shard's counted locks by the pattern of their setting, in repeated incremental scans.
type limitUsage struct {
	*termEnv
	scan          shard.CountedScan
	partial, last map[string]limit.Usage
}

// advance continues the scan, and returns the sums of the last complete scan.
func (u *limitUsage) advance(records int) map[string]limit.Usage {
	if u.partial == nil {
		u.partial = map[string]limit.Usage{}
	}
	done := u.m.ScanCounted(&u.scan, records, func(l shard.CountedLock) bool {
		if s := u.permitLimits.Table.Lookup(l.Name); s != nil {
			one := limit.Usage{Locks: 1, Permits: uint64(l.Permits), Waiters: uint64(l.Waiters)}
			if l.OverriddenLimit() != 0 {
				one.Overridden = 1
			}
			u.partial[s.Pattern] = u.partial[s.Pattern].Add(one)
		}
		return true
	})
	if done {
		u.scan, u.partial, u.last = shard.CountedScan{}, nil, u.partial
	}
	return u.last
}

// AddLimitUsage adds the usage in the shards that this worker leads to the sums of the limits' patterns, and returns
// the limits. Each call does a bounded part of a scan, so the sums of many locks lag by several calls. Call it only
// between steps.
func (w *Worker) AddLimitUsage(sums map[string]limit.Usage) *limit.Table {
	if w.permitLimits.Table == nil {
		return nil
	}
	var leaders []*leader
	for _, r := range w.replicas {
		if r.leader != nil && r.leader.servesLocks() {
			leaders = append(leaders, r.leader)
		}
	}
	for _, l := range leaders {
		for pattern, u := range l.usage.advance(usageScanRecords/len(leaders) + 1) {
			sums[pattern] = sums[pattern].Add(u)
		}
	}
	return w.permitLimits.Table
}
