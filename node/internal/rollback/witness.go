package rollback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/internal/transport"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
)

const (
	// maxRuns bounds the runs that a directory remembers. A peer that has missed more restarts proves nothing, so the
	// limit must outlast a crash loop.
	maxRuns = 4096
	// WitnessInterval is how often the positions of peers are stored. After a crash of all peers, a younger copy
	// passes for the original.
	WitnessInterval = time.Second
)

// Witness detects that a data directory was restored from a copy, before it can vote. It implements transport.Witness.
// See docs/internals/recovery.md.
type Witness struct {
	storage *storage.Dir
	maps    *storage.Maps
	// rolledBack stops the running node. It must not wait for the transport.
	rolledBack func(error)
	runs       []*nodev1.Position // immutable after Begin

	mu      sync.Mutex
	peers   map[uint64]*nodev1.Position
	changed bool
	exits   map[uint64]*nodev1.ReportExitRequest // of the peers that have not run since
}

// NewWitness returns a witness that is usable after Begin. It calls rolledBack if a peer disproves the running node.
func NewWitness(dir *storage.Dir, maps *storage.Maps, rolledBack func(error)) *Witness {
	return &Witness{storage: dir, maps: maps, rolledBack: rolledBack}
}

// Begin durably starts a new run. It must precede all other writes of the process. They would count as part of the
// previous run, and take the place of the batches that a copy lacks.
func (w *Witness) Begin() error {
	var stored, seen nodev1.Positions
	err := errors.Join(w.storage.Get(storage.MetaRuns, &stored), w.storage.Get(storage.MetaPeers, &seen))
	if err != nil {
		return err
	}
	run := &nodev1.Position{Run: 1, RunId: w.storage.Proc.ID, Batch: w.Batch()}
	if k := len(stored.Runs); k > 0 {
		run.Run += stored.Runs[k-1].Run
	}
	w.runs = append(stored.Runs[max(len(stored.Runs)+1-maxRuns, 0):], run)
	w.peers, w.exits = map[uint64]*nodev1.Position{}, map[uint64]*nodev1.ReportExitRequest{}
	maps.Copy(w.peers, seen.Peers)
	return w.storage.Put(storage.MetaRuns, &nodev1.Positions{Runs: w.runs})
}

// Save stores the positions of the peers if they have changed. Calls must not overlap.
func (w *Witness) Save() error {
	w.mu.Lock()
	if !w.changed {
		w.mu.Unlock()
		return nil
	}
	if m := w.maps.Get(); m != nil {
		maps.DeleteFunc(w.peers, func(id uint64, _ *nodev1.Position) bool {
			return id < m.NextNodeId && placement.KnownNode(m, id) == nil
		})
	}
	b, err := proto.Marshal(&nodev1.Positions{Peers: w.peers})
	w.changed = false
	w.mu.Unlock()
	if err != nil {
		return err
	}
	return w.storage.Log.PutMeta(storage.MetaPeers, b)
}

func (w *Witness) Batch() uint64 { return w.storage.Log.Batch() }

func (w *Witness) Position() *nodev1.Position {
	run := w.runs[len(w.runs)-1]
	return &nodev1.Position{Run: run.Run, RunId: run.RunId, Batch: w.Batch()}
}

func (w *Witness) LastSeen(peer worker.NodeID) *nodev1.Position {
	w.mu.Lock()
	defer w.mu.Unlock()
	return proto.CloneOf(w.peers[uint64(peer)])
}

func (w *Witness) Saw(peer worker.NodeID, run *nodev1.Position, batch uint64) bool {
	id := uint64(peer)
	w.mu.Lock()
	defer w.mu.Unlock()
	if exit := w.exits[id]; exit != nil && exit.RunId != run.GetRunId() {
		delete(w.exits, id)
	}
	switch last := w.peers[id]; {
	case run.GetRun() > last.GetRun():
		w.peers[id], w.changed = &nodev1.Position{Run: run.Run, RunId: run.RunId, Batch: batch}, true
	case last != nil && run.GetRunId() == last.RunId && batch > last.Batch:
		last.Batch, w.changed = batch, true
	}
	return w.peers[id].GetRunId() == run.GetRunId()
}

func (w *Witness) Check(peer worker.NodeID, seen *nodev1.Position) error {
	if w.Contains(seen) {
		return nil
	}
	m, id := w.maps.Get(), uint64(peer)
	if id < m.GetNextNodeId() && placement.NodeByID(m, id) == nil {
		return fmt.Errorf("node %d has left the cluster, and has seen another copy of this data directory", id)
	}
	err := oldCopyError("node " + placement.NodeName(m, id))
	w.rolledBack(err)
	return err
}

// ForgetPeers discards the positions of all peers. An absent node must call it before it returns, and until then it
// disproves no node: it may have run with a restored copy of a peer, and would take the original for the old copy.
func (w *Witness) ForgetPeers() {
	w.mu.Lock()
	defer w.mu.Unlock()
	clear(w.peers)
	w.changed = true
}

// CheckPeers returns an error if a running node of m has seen a position that this directory lacks. The handshakes of
// the Raft streams find that too, but a peer that knows less can finish its handshake first, and obtain a vote.
func (w *Witness) CheckPeers(
	id disk.Identity, m *placementv1.Map, conn func(*placementv1.Node) grpc.ClientConnInterface,
) error {
	proc := w.storage.Proc
	timeout := cmp.Or(proc.Config.CloneTimeout, lifecycle.CatchUpTimeout(m, proc.Config.Region))
	ctx, cancel := context.WithTimeout(proc.Ctx, timeout)
	defer cancel()
	errs := make([]error, len(m.Nodes))
	var calls sync.WaitGroup
	for i, p := range m.Nodes {
		if p.Id == id.NodeID {
			continue
		}
		calls.Go(func() {
			if !w.Contains(transport.AskLastSeen(ctx, conn(p), id.ClusterID, id.NodeID, p.Id)) {
				errs[i] = oldCopyError("node " + p.Name)
			}
		})
	}
	calls.Wait()
	return cmp.Or(errs...)
}

func oldCopyError(source string) error {
	return fmt.Errorf("%s has recorded a later state of it, so it is an old copy and has lost entries that it "+
		"acknowledged", source)
}

// Contains reports whether the directory has passed through p, or p is too old to tell.
func (w *Witness) Contains(p *nodev1.Position) bool {
	i := slices.IndexFunc(w.runs, func(r *nodev1.Position) bool { return r.RunId == p.GetRunId() })
	switch {
	case i < 0:
		return p.GetRun() < w.runs[0].Run
	case i == len(w.runs)-1:
		return p.Batch <= w.Batch()
	}
	return p.Batch <= w.runs[i+1].Batch
}

// RecordExit keeps a peer's fatal error until that peer runs again.
func (w *Witness) RecordExit(q *nodev1.ReportExitRequest) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.exits[q.Node] = q
}

// ExitReason returns the fatal error that a peer has reported, or "" if it has run since.
func (w *Witness) ExitReason(peer uint64) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.exits[peer].GetReason()
}
