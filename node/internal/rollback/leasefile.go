package rollback

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mortise-lock/mortise/internal/atomicfile"
	"github.com/mortise-lock/mortise/internal/await"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/internal/workerpool"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// LeaseFileInterval is how often the file is brought up to date, and how long an acquire waits for that. The file
	// covers three more intervals.
	LeaseFileInterval = time.Second
	// maxLeaseFileLag bounds the allowance for slow updates, since a paused process would inflate it.
	maxLeaseFileLag = 10 * time.Second
	// maxLeaseFileBytes bounds what is read of a file that may belong to another program.
	maxLeaseFileBytes = 4 << 10
	// longestLease bounds the wait for an earlier cluster, whatever the file or the clock says.
	longestLease = time.Duration(shard.MaxTTL+shard.MaxLockDelay) * 51 / 50
)

// LeaseRecord is the content of a lease file.
type LeaseRecord struct {
	Cluster string `json:"cluster"`
	// Until is when the leases and lock-delays have ended, if the cluster stops now.
	Until time.Time `json:"until"`
	// TokenLead is as in the placement map.
	TokenLead uint64 `json:"token_lead"`
	// Node, Nonce and Position describe the data directory. Another history of the cluster can have issued the same
	// node ID, but not for the same join nonce. A file from before 0.1.0 has no nonce.
	Node     uint64           `json:"node"`
	Nonce    uint64           `json:"nonce"`
	Position *nodev1.Position `json:"position"`
}

// LeaseFile keeps what a new cluster must know of this one in a file that outlives the data directory. Nothing else
// distinguishes a reinstallation, whose clients may still hold locks, from a first installation.
//
// An acquire may register its session, so it waits until the file covers its TTL. Each update covers the
// registrations in the node's replicas. Other requests do not wait. docs/operate/recovery.md lists what the file can
// lack.
//
// Lock order: mu, demandMu.
type LeaseFile struct {
	proc    *process.Process
	witness *Witness
	wake    chan struct{}

	demandMu sync.Mutex // never held during I/O
	demand   leaseDemand
	// tail is the longest lock-delay or TTL of a fast lock, both of which run without a hold.
	tail time.Duration
	// covered is record.Until at the end of the last update.
	covered time.Time

	mu       sync.Mutex
	record   LeaseRecord
	lag      time.Duration // the duration of the last update
	extended bool          // by this process
	failed   bool
}

// NewLeaseFile does no I/O. If the configuration names no file, the result delays and writes nothing.
func NewLeaseFile(proc *process.Process, w *Witness) *LeaseFile {
	return &LeaseFile{proc: proc, witness: w, wake: make(chan struct{}, 1)}
}

// leaseDemand is what requests have asked of the next update.
type leaseDemand struct {
	// used is set by an acquire or a fast operation. ttl is the longest TTL of an acquire's session.
	used bool
	ttl  time.Duration
	// wait exists if an acquire is waiting. It ends with the update or after LeaseFileInterval, so a stalled update
	// delays only the first requests.
	wait    context.Context
	endWait context.CancelFunc
}

// readLeaseRecord returns the zero record if there is no regular file at path.
func readLeaseRecord(path string) (r LeaseRecord, _ error) {
	if info, _ := os.Stat(path); info == nil || !info.Mode().IsRegular() {
		return r, nil
	}
	file, err := os.Open(path)
	if err != nil {
		return r, err
	}
	defer file.Close()
	err = json.NewDecoder(io.LimitReader(file, maxLeaseFileBytes)).Decode(&r)
	return r, err
}

// Read returns the zero record if the file is missing or unreadable.
func (f *LeaseFile) Read() LeaseRecord {
	r, _ := readLeaseRecord(f.proc.Config.LeaseFile)
	return r
}

// Load reads the file. The node must not replace one that it cannot read, which may be the only proof of a rollback.
func (f *LeaseFile) Load() (err error) {
	f.record, err = readLeaseRecord(f.proc.Config.LeaseFile)
	if err != nil {
		return fmt.Errorf("cannot read lease_file %s; delete it, unless the data directory may be a restored copy: %w",
			f.proc.Config.LeaseFile, err)
	}
	return nil
}

// CheckRollback returns an error if the data directory is older than the file, or than one that the node has written
// beside it. The default name changes with the node's address. The run must have begun.
func (f *LeaseFile) CheckRollback(id disk.Identity, m *placementv1.Map) error {
	if f.proc.Config.LeaseFile == "" {
		return nil
	}
	paths, dir := []string{f.proc.Config.LeaseFile}, filepath.Dir(f.proc.Config.LeaseFile)
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if filepath.Ext(e.Name()) == ".json" {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	nonce := placement.KnownNode(m, id.NodeID).GetJoinNonce()
	for _, path := range paths {
		r, _ := readLeaseRecord(path)
		own := r.Cluster == id.ClusterID && r.Node == id.NodeID && (r.Nonce == nonce || r.Nonce == 0)
		if own && !f.witness.Contains(r.Position) {
			return oldCopyError("lease_file " + path)
		}
	}
	return nil
}

// RecordRun writes the file before the replicas run, so that it disproves every copy from before their votes.
func (f *LeaseFile) RecordRun(m *placementv1.Map) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.proc.Config.LeaseFile != "" {
		f.write(m, f.record.Until)
	}
}

// Observe notes the requests of a frame, and starts an update if the file does not cover them. It divides them into
// those that are ready, and the acquires that must be delayed until done is closed.
func (f *LeaseFile) Observe(requests []*nodev1.Request) (ready, delayed []*nodev1.Request, done <-chan struct{}) {
	if f.proc.Config.LeaseFile == "" {
		return requests, nil, nil
	}
	var ttl, tail uint64
	used := false
	for _, q := range requests {
		ttl = max(ttl, registrationTTL(q))
		lockDelay := time.Duration(shard.Options(q.GetAcquire().GetOptions()).LockDelay())
		tail = max(tail, uint64(lockDelay.Milliseconds()), q.GetFast().GetTtlMs())
		used = used || q.GetAcquire() != nil || q.GetFast() != nil
	}
	if !used {
		return requests, nil, nil
	}
	f.demandMu.Lock()
	defer f.demandMu.Unlock()
	d := &f.demand
	d.used, d.ttl, f.tail = true, max(d.ttl, wholeSeconds(ttl)), max(f.tail, wholeSeconds(tail))
	limit := f.covered.Add(-LeaseFileInterval) // the next periodic update can be that far away
	covers := func(ms uint64) bool { return leaseEnd(wholeSeconds(ms) + f.tail).Before(limit) }
	if covers(ttl) {
		return requests, nil, nil
	}
	await.Notify(f.wake)
	if d.wait != nil && d.wait.Err() != nil {
		return requests, nil, nil
	}
	for _, q := range requests {
		if ms := registrationTTL(q); ms != 0 && !covers(ms) {
			delayed = append(delayed, q)
		} else {
			ready = append(ready, q)
		}
	}
	if len(delayed) == 0 {
		return ready, nil, nil
	}
	if d.wait == nil {
		d.wait, d.endWait = context.WithTimeout(f.proc.Ctx, LeaseFileInterval)
	}
	return ready, delayed, d.wait.Done()
}

// registrationTTL returns the TTL in milliseconds of the registration that a request may create for a grant, or 0.
func registrationTTL(q *nodev1.Request) uint64 { return q.GetAcquire().GetHeader().GetTtlMs() }

// wholeSeconds rounds a TTL or lock-delay up, so that a client cannot cause many updates by raising it gradually.
func wholeSeconds(ms uint64) time.Duration {
	return time.Duration((min(ms, uint64(shard.MaxTTL/int64(time.Millisecond)))+999)/1000) * time.Second
}

// leaseEnd returns when a lease that starts now has ended. The margin is for clock rates.
func leaseEnd(length time.Duration) time.Time { return time.Now().Add(length * 51 / 50).Round(0) }

// Run keeps the file up to date until the node stops.
func (f *LeaseFile) Run(maps *storage.Maps, workers *workerpool.Pool) {
	for f.proc.Config.LeaseFile != "" {
		due := await.Next(LeaseFileInterval) // before the update, whose duration must not delay the next one
		f.Update(maps.Get(), workers, false)
		select {
		case <-f.proc.Ctx.Done():
			return
		case <-f.wake:
		case <-due:
		}
	}
}

// leasesOf returns the longest TTL and lock-delay in the node's replicas, and whether they may have any hold.
func leasesOf(workers *workerpool.Pool) (ttl, lockDelay time.Duration, held bool) {
	for _, l := range workers.Loops {
		running := l.Call(func(w *worker.Worker) {
			for _, id := range w.Shards() {
				if m := w.Machine(id); m != nil {
					longest, holds := m.LongestTTL()
					ttl, held = max(ttl, time.Duration(longest)), held || holds
					lockDelay = max(lockDelay, time.Duration(m.LongestLockDelay()))
				}
			}
		})
		held = held || !running
	}
	return ttl, lockDelay, held
}

// Update extends the file while sessions or fast locks are in use. stopped means that the node serves no more requests:
// only its holds then need to be covered, and the file is shortened if there are none.
func (f *LeaseFile) Update(m *placementv1.Map, workers *workerpool.Pool, stopped bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.proc.Config.LeaseFile == "" || !stopped && f.proc.Ctx.Err() != nil {
		return
	}
	if hook := f.proc.Config.BeforeLeaseUpdate; hook != nil {
		hook()
	}
	began := time.Now()
	ttl, lockDelay, held := leasesOf(workers)
	f.demandMu.Lock()
	f.tail = max(f.tail, lockDelay) // another node, or an earlier run, may have received the acquire
	d, tail := f.demand, f.tail
	f.demand = leaseDemand{}
	f.demandMu.Unlock()

	until := f.record.Until
	if held || !stopped && (ttl > 0 || d.used) {
		// The file must last through this update and the next.
		end := leaseEnd(max(ttl, d.ttl) + tail).Add(2 * f.lag)
		if until.Before(end.Add(LeaseFileInterval * 5 / 2)) {
			until, f.extended = end.Add(3*LeaseFileInterval), true
		}
	} else if end := leaseEnd(tail); stopped && f.extended && end.Before(until) {
		until = end
	}
	// Even if the file already covers the new leases, it must disprove a copy from before their entries.
	if f.failed || !until.Equal(f.record.Until) || f.witness.Batch() != f.record.Position.GetBatch() {
		f.write(m, until)
	}
	f.lag = min(time.Since(began), maxLeaseFileLag)

	f.demandMu.Lock()
	f.covered = f.record.Until
	f.demandMu.Unlock()
	if d.wait != nil {
		d.endWait()
	}
}

// write requires mu. A node runs without the file, for example on a read-only root file system.
func (f *LeaseFile) write(m *placementv1.Map, until time.Time) {
	now, path := time.Now(), f.proc.Config.LeaseFile
	id, _ := f.witness.storage.Log.Identity()
	f.record = LeaseRecord{
		Cluster: id.ClusterID, Until: until, TokenLead: placement.TokenLead(placement.TokenBound(m, now), now),
		Node: id.NodeID, Nonce: placement.KnownNode(m, id.NodeID).GetJoinNonce(), Position: f.witness.Position(),
	}
	b, _ := json.Marshal(f.record)
	err := disk.MakeDir(vfs.Default, filepath.Dir(path))
	if err == nil {
		err = atomicfile.Write(path, b, 0o600)
	}
	if err != nil && !f.failed {
		f.proc.Log.Warn("cannot write lease_file; only a peer can expose a restored data directory, "+
			"and a reinstallation will need server init --longest-ttl", "error", err.Error())
	}
	f.failed = err != nil
}

// Predecessor describes the cluster in the file. It reads the file each time, so that an admin can end the wait by
// deleting it.
func (f *LeaseFile) Predecessor() *nodev1.PredecessorResponse {
	proc, r, resp := f.proc, f.Read(), new(nodev1.PredecessorResponse)
	if r.Cluster == "" {
		return resp
	}
	now := time.Now()
	resp.TokenBound = max(placement.TokenClock(now), placement.TokenClock(r.Until)) + r.TokenLead
	if now.Before(r.Until) && proc.Uptime() < longestLease {
		resp.LiveLeases = fmt.Sprintf("node %s belonged to cluster %s, whose clients may hold locks until %s; if none "+
			"of them is running, you can delete %s on that node",
			proc.Config.Name, r.Cluster, r.Until.UTC().Format(time.RFC3339), proc.Config.LeaseFile)
	}
	return resp
}
