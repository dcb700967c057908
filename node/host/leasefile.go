package host

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/observe/health"
	"github.com/mortise-lock/mortise/proto/await"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/pki"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// leaseFileInterval is how often the file is brought up to date. It covers two more intervals.
	leaseFileInterval = time.Second
	// leaseFilePause bounds the rate at which clients can have the registrations scanned.
	leaseFilePause = 20 * time.Millisecond
	// longestLease bounds the wait for an earlier cluster, whatever the file or the clock says.
	longestLease = time.Duration(shard.MaxTTL+shard.MaxLockDelay) * 51 / 50
	// predecessorTimeout bounds an init's wait for the lease files of the other nodes.
	predecessorTimeout = 10 * time.Second
)

// leaseRecord is the content of a lease file.
type leaseRecord struct {
	Cluster string `json:"cluster"`
	// Until is when the leases and lock-delays have ended, if the cluster stops now.
	Until time.Time `json:"until"`
	// TokenLead is as in the placement map.
	TokenLead uint64 `json:"token_lead"`
	// Node and Position describe the data directory.
	Node     uint64           `json:"node"`
	Position *nodev1.Position `json:"position"`
}

// leaseFile keeps what a new cluster must know of this one in a file that outlives the data directory. Nothing else
// distinguishes a reinstallation, whose clients may still hold locks, from a first installation.
type leaseFile struct {
	proc    *process
	witness *witness
	wake    chan struct{}
	// ttl is the longest TTL that was registered since the last update. tail is the longest lock-delay or TTL of a fast
	// lock, both of which run without a hold. They are in milliseconds.
	ttl, tail atomic.Uint64
	// used is set by acquires. idle is set if the file may not cover another one.
	used, idle atomic.Bool
	// restored is set if the data directory is older than the file.
	restored atomic.Bool

	mu       sync.Mutex
	record   leaseRecord
	tokens   uint64 // as in leasesOf, at the last update
	extended bool   // by this process
	failed   bool
}

// read returns the zero record if the file is missing or unreadable.
func (f *leaseFile) read() (r leaseRecord) {
	if b, err := os.ReadFile(f.proc.cfg.LeaseFile); err == nil {
		_ = json.Unmarshal(b, &r)
	}
	return r
}

// load reads the file once the run has begun.
func (f *leaseFile) load(id disk.Identity) {
	r := f.read()
	f.record = r
	f.idle.Store(true)
	f.restored.Store(r.Cluster == id.ClusterID && r.Node == id.NodeID && !f.witness.contains(r.Position))
}

// admit returns the requests that the node may serve, and the rejections of the others.
func (f *leaseFile) admit(stream worker.StreamID, requests []*nodev1.Request) ([]*nodev1.Request, []worker.Reply) {
	if !f.restored.Load() {
		f.observe(requests)
		return requests, nil
	}
	var rejected []worker.Reply
	requests = slices.DeleteFunc(slices.Clone(requests), func(q *nodev1.Request) bool {
		if q.GetAcquire() != nil {
			rejected = append(rejected, worker.Reply{Stream: stream, Response: &nodev1.Response{
				Id: q.Id, Failure: &lockv1.Failure{Code: int32(codes.FailedPrecondition),
					Message: "node " + f.proc.cfg.Name + " grants no locks: " + health.OldCopy +
						"; see mortise cluster diagnose"},
			}})
		}
		return q.GetAcquire() != nil
	})
	return requests, rejected
}

// observe notes the requests of a frame, and has the file extended at once if it may not cover them.
func (f *leaseFile) observe(requests []*nodev1.Request) {
	if f.proc.cfg.LeaseFile == "" {
		return
	}
	var ttl, tail uint64
	acquires := false
	for _, q := range requests {
		ttl = max(ttl, q.GetRegister().GetTtlMs())
		tail = max(tail, uint64(q.GetAcquire().GetLockDelayMs()), q.GetFast().GetTtlMs())
		acquires = acquires || q.GetAcquire() != nil || q.GetFast() != nil
	}
	if acquires {
		f.used.Store(true)
	}
	if longer := raise(&f.ttl, ttl); raise(&f.tail, tail) || longer || acquires && f.idle.Swap(false) {
		await.Notify(f.wake)
	}
}

// raise sets v to at least ms, in whole seconds so that a client cannot cause many writes. It reports whether v grew.
func raise(v *atomic.Uint64, ms uint64) bool {
	ms = (min(ms, uint64(shard.MaxTTL/int64(time.Millisecond))) + 999) / 1000 * 1000
	for old := v.Load(); old < ms; old = v.Load() {
		if v.CompareAndSwap(old, ms) {
			return true
		}
	}
	return false
}

func (f *leaseFile) run(maps *mapStore, workers *workerPool) {
	ticker := time.NewTicker(leaseFileInterval)
	defer ticker.Stop()
	_, _, tokens := leasesOf(workers)
	f.mu.Lock()
	f.tokens = tokens
	f.mu.Unlock()
	for f.proc.cfg.LeaseFile != "" {
		select {
		case <-f.proc.ctx.Done():
			return
		case <-f.wake:
			f.extend(maps.get(), workers)
			await.Sleep(f.proc.ctx, leaseFilePause)
		case <-ticker.C:
			f.update(maps.get(), workers, false)
		}
	}
}

// leasesOf returns the longest TTL in the node's replicas, whether they may have any hold, and the sum of their token
// counters.
func leasesOf(workers *workerPool) (ttl time.Duration, held bool, tokens uint64) {
	for _, l := range workers.loops {
		running := l.call(func(w *worker.Worker) {
			for _, id := range w.Shards() {
				if m := w.Machine(id); m != nil {
					longest, holds := m.LongestTTL()
					ttl, held = max(ttl, time.Duration(longest)), held || holds
					tokens += uint64(m.NextToken())
				}
			}
		})
		held = held || !running
	}
	return ttl, held, tokens
}

// extend makes the file cover a grant that is about to be made.
func (f *leaseFile) extend(m *placementv1.Map, workers *workerPool) {
	ttl, _, _ := leasesOf(workers)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.cover(m, ttl)
}

// update extends the file while locks are in use, and shortens it once they are not. stopped means that no request is
// in progress.
func (f *leaseFile) update(m *placementv1.Map, workers *workerPool, stopped bool) {
	if f.proc.cfg.LeaseFile == "" {
		return
	}
	f.idle.Store(true)
	used := f.used.Swap(false) && !stopped
	ttl, held, tokens := leasesOf(workers)
	f.mu.Lock()
	defer f.mu.Unlock()
	until := f.record.Until
	if held || used {
		f.idle.Store(false)
		f.cover(m, ttl)
	} else if end := f.end(0); f.extended && end.Before(f.record.Until) && (stopped || !f.used.Load()) {
		f.write(m, end)
	}
	if tokens != f.tokens && f.record.Until.Equal(until) {
		// Even if the file already covers the new leases, it must disprove a copy from before their grants.
		f.write(m, until)
	}
	f.tokens = tokens
	f.ttl.Store(0)
}

// cover requires mu.
func (f *leaseFile) cover(m *placementv1.Map, ttl time.Duration) {
	end := f.end(max(ttl, time.Duration(f.ttl.Load())*time.Millisecond))
	if f.record.Until.Before(end.Add(leaseFileInterval * 3 / 2)) {
		f.write(m, end.Add(2*leaseFileInterval))
		f.extended = true
	}
}

// end returns when a lease that starts now has ended, together with its lock-delay. The margin is for clock rates.
func (f *leaseFile) end(ttl time.Duration) time.Time {
	return time.Now().Add((ttl + time.Duration(f.tail.Load())*time.Millisecond) * 51 / 50).Round(0)
}

// write requires mu. A node runs without the file, for example on a read-only root file system.
func (f *leaseFile) write(m *placementv1.Map, until time.Time) {
	if f.restored.Load() {
		return
	}
	now, path := time.Now(), f.proc.cfg.LeaseFile
	id, _ := f.witness.storage.log.Identity()
	f.record = leaseRecord{
		Cluster: id.ClusterID, Until: until, TokenLead: placement.TokenLead(placement.TokenBound(m, now), now),
		Node: id.NodeID, Position: f.witness.Position(),
	}
	b, _ := json.Marshal(f.record)
	err := disk.MakeDir(vfs.Default, filepath.Dir(path))
	if err == nil {
		err = pki.WriteFile(path, b, 0o600)
	}
	if err != nil && !f.failed {
		f.proc.log.Info("cannot write lease_file; a reinstallation will need server init --longest-ttl", "error", err)
	}
	f.failed = err != nil
}

// Predecessor implements PeerService. It reads the file each time, so that an admin can end the wait by deleting it.
func (s peerService) Predecessor(context.Context, *nodev1.PredecessorRequest) (*nodev1.PredecessorResponse, error) {
	proc, r, resp := s.n.proc, s.n.leases.read(), new(nodev1.PredecessorResponse)
	if r.Cluster == "" {
		return resp, nil
	}
	now := time.Now()
	resp.TokenBound = max(placement.TokenClock(now), placement.TokenClock(r.Until)) + r.TokenLead
	if now.Before(r.Until) && proc.uptime() < longestLease {
		resp.LiveLeases = fmt.Sprintf("node %s belonged to cluster %s, whose clients may hold locks until %s; if none "+
			"of them is running, you can delete %s on that node",
			proc.cfg.Name, r.Cluster, r.Until.UTC().Format(time.RFC3339), proc.cfg.LeaseFile)
	}
	return resp, nil
}

// checkPredecessors returns a number above the fencing tokens of the clusters in the lease files of the given nodes.
// Unless this is a dry run, it fails while their leases can be valid.
func (in *initializer) checkPredecessors(ctx context.Context, nodes []*placementv1.Node, dry bool) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, predecessorTimeout)
	defer cancel()
	conns := newPool(in.proc)
	defer conns.Close()
	responses, errs := make([]*nodev1.PredecessorResponse, len(nodes)), make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			peer := nodev1.NewPeerServiceClient(conns.Conn(n.Address))
			responses[i], errs[i] = peer.Predecessor(ctx, &nodev1.PredecessorRequest{})
		})
	}
	wg.Wait()
	bound := uint64(0)
	for i, r := range responses {
		switch bound = max(bound, r.GetTokenBound()); {
		case errs[i] != nil && in.proc.cfg.LeaseFile != "":
			return 0, status.Errorf(codes.Unavailable, "node %s (%s) does not respond; fix that and rerun the init: %s",
				nodes[i].Name, nodes[i].Address, status.Convert(errs[i]).Message())
		case r.GetLiveLeases() != "" && !dry:
			return 0, reason.Error(codes.FailedPrecondition, reason.EarlierLeases, r.LiveLeases)
		}
	}
	return bound, nil
}
