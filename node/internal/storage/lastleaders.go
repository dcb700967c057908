package storage

import (
	"sync"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

// lastLeadersInterval bounds the syncs that LastLeaders costs an idle node.
const lastLeadersInterval = 10 * time.Second

// LastLeaders keeps a lifecycle.LastLeaders across restarts, by the wall clock. It is safe for concurrent use after
// Load.
type LastLeaders struct {
	Storage *Dir

	mu     sync.Mutex
	record *lifecycle.LastLeaders
	// saved has the times on disk. After Load, only Observe uses it.
	saved map[shard.ID]time.Duration
}

// started returns the wall time at which the uptime was 0.
func (l *LastLeaders) started() time.Time {
	return l.Storage.Proc.Config.Wall().Round(0).Add(-l.Storage.Proc.Uptime())
}

// Load reads the times of the previous process.
func (l *LastLeaders) Load() error {
	var stored nodev1.LastLeaders
	err := l.Storage.Get(MetaLeaders, &stored)
	l.saved = map[shard.ID]time.Duration{}
	started := l.started()
	for id, ms := range stored.UnixMs {
		l.saved[shard.ID(id)] = time.UnixMilli(ms).Sub(started)
	}
	l.record = lifecycle.NewLastLeaders(l.saved)
	return err
}

// Observe takes a sample, and stores the times if one on disk is missing or too old. Calls must not overlap.
func (l *LastLeaders) Observe(hosted map[shard.ID]worker.LeaderChange) {
	l.mu.Lock()
	l.record.Observe(l.Storage.Proc.Uptime(), hosted)
	all := l.record.All()
	l.mu.Unlock()
	for id, at := range all {
		if saved, ok := l.saved[id]; !ok || at-saved >= lastLeadersInterval {
			l.saved = all
			_ = l.Storage.Put(MetaLeaders, &nodev1.LastLeaders{UnixMs: l.UnixMS()}) // the log store reports a failure
			return
		}
	}
}

// UnixMS returns when each replica last knew a leader, by shard.
func (l *LastLeaders) UnixMS() map[uint32]int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	all, started := map[uint32]int64{}, l.started()
	for id, at := range l.record.All() {
		all[uint32(id)] = started.Add(at).UnixMilli()
	}
	return all
}

// MetaLeaderlessMS returns the value of IdentifyResponse.meta_leaderless_ms.
func (l *LastLeaders) MetaLeaderlessMS() *uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if d, ok := l.record.MetaLeaderless(l.Storage.Proc.Uptime()); ok {
		return new(uint64(d.Milliseconds()))
	}
	return nil
}
