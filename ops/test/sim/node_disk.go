package sim

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/logstore/mem"
	"github.com/mortise-lock/mortise/node/snapshot"
	"github.com/mortise-lock/mortise/node/worker"
)

// disk is a node's persistent state: an in-memory log store, and the production snapshot directory on a file
// system that loses unsynced writes in a crash.
type disk struct {
	n     *node
	store *mem.Store
	fs    *vfs.MemFS
	files *snapshot.Dir

	syncs     int // number of syncs started
	syncing   bool
	syncStart Time // start of the sync in progress
	stalled   bool // no sync completes until unstall
	stalledAt Time
	ready     bool // a sync would have completed during the stall
	batch     int
	extra     Time // latency added to every sync
	failing   bool // the next sync fails
	low       bool // nearly full: new work is rejected
	full      bool // snapshot writes fail
	// corrupt, if set, corrupts the state that the next start loads. It returns a description, or "" if it
	// changed nothing.
	corrupt   func(states []logstore.ReplicaState) (description string)
	corrupted bool // the latest start loaded corrupted state
}

const snapDir = "/snapshots"

func newDisk(n *node) *disk {
	d := &disk{n: n, fs: vfs.NewCrashableMem()}
	d.store = mem.New(nil)
	d.open()
	return d
}

func (d *disk) open() {
	var err error
	d.files, err = snapshot.Open(snapDir, d.fs)
	if err != nil {
		panic(err)
	}
	d.store.SetOnSynced(d.n.synced)
}

// crash discards unsynced writes, except that a random part of the submitted log appends may survive.
func (d *disk) crash(rng *rand.Rand) {
	d.syncing, d.ready = false, false
	d.store.Crash(rng)
	d.fs = d.fs.CrashClone(vfs.CrashCloneCfg{})
	d.open()
}

// submit queues appends; one sync at a time serves all shards.
func (d *disk) submit(steps []logstore.Append) {
	d.store.Submit(steps)
	d.sync()
}

func (d *disk) sync() {
	if d.syncing || !d.store.NeedSync() {
		return
	}
	w := d.n.w
	d.syncs++
	d.syncing, d.syncStart, d.batch = true, d.n.w.now, d.store.Pending()
	t := w.cfg.Sync/2 + w.upTo(w.cfg.Sync) + d.extra
	if w.chance(0.001) {
		t += w.upTo(300 * ms)
	}
	inc := d.n.p.inc
	w.after(t, func() {
		if d.n.p.inc == inc {
			d.synced()
		}
	})
}

func (d *disk) synced() {
	if d.stalled {
		d.ready = true
		return
	}
	if d.failing {
		d.failing = false
		d.n.w.recordFault(FaultSyncFails, d.n.idx, "failed sync")
		d.n.fatal(errors.New("sync: input/output error"))
		return
	}
	d.syncing, d.ready = false, false
	// A paused process sees the completion only when it resumes.
	n := d.batch
	d.n.p.whenAwake(false, func() {
		d.store.Sync(n)
		d.sync()
	})
}

// Disk health thresholds, as in node/logstore/disk.
const (
	diskStallThreshold = 2 * second  // sync latency at which the disk counts as stalled
	diskFatalTimeout   = 60 * second // sync latency at which the node exits
	watermarkInterval  = 10 * second // interval at which an idle store writes its watermark
)

// pendingFor returns the age of the sync or watermark write in progress. It is not positive if there is none.
func (d *disk) pendingFor() Time {
	switch {
	case d.syncing:
		return d.n.w.now - d.syncStart
	case d.stalled:
		return d.n.w.now - d.stalledAt - watermarkInterval
	}
	return 0
}

// stall blocks the completion of syncs until unstall.
func (d *disk) stall() {
	if !d.stalled {
		d.stalled, d.stalledAt = true, d.n.w.now
	}
}

// unstall ends a stall and completes the blocked sync, if any.
func (d *disk) unstall() {
	d.stalled = false
	if d.ready && d.n.p.up {
		d.synced()
	}
}

// load reads the durable replica states and applies any pending corruption fault.
func (d *disk) load() ([]logstore.ReplicaState, error) {
	states, err := d.store.Load()
	if err != nil {
		return nil, err
	}
	d.corrupted = false
	if d.corrupt != nil {
		f := d.corrupt
		d.corrupt = nil
		description := f(states)
		d.corrupted = description != ""
		d.n.w.note(d.n.p, "injected corruption: "+description)
		for i := range states {
			if err := logstore.Check(&states[i]); err != nil {
				return nil, err
			}
		}
	}
	return states, nil
}

var errFull = errors.New("no space left on device")

// writeSnapshot writes a snapshot file after a random delay and reports the result to the worker.
func (l *loop) writeSnapshot(s worker.WriteSnapshot) {
	n := l.n
	inc := n.p.inc
	n.w.after(ms+n.w.upTo(n.w.cfg.SnapshotTime), func() {
		if n.p.inc != inc || !n.p.up {
			s.Snapshot.Close()
			return
		}
		n.p.whenAwake(false, func() {
			defer s.Snapshot.Close()
			done := worker.SnapshotWritten{Shard: s.Shard, File: s.File, Index: s.Index}
			if n.disk.full {
				done.Err = errFull
			} else {
				done.Bytes, done.Err = n.putSnapshot(&s)
				n.w.stats.Snapshots++
			}
			l.in.SnapshotsWritten = append(l.in.SnapshotsWritten, done)
			l.wake()
		})
	})
}

func (n *node) putSnapshot(s *worker.WriteSnapshot) (int64, error) {
	f, err := n.disk.files.Create(s.File, s.Shard, s.Index)
	if err != nil {
		return 0, err
	}
	if _, err := s.Snapshot.WriteTo(f); err != nil {
		f.Abort()
		return 0, err
	}
	return f.Commit()
}

// snapTransfer is a snapshot in flight to a peer.
type snapTransfer struct {
	via      *node // the relay, or the sender itself
	from, to *node
	inc      uint64 // the sender's incarnation
	toInc    uint64
	m        worker.RaftMessage
	content  []byte
	finished bool
}

func (t *snapTransfer) done(err error) {
	if t.finished {
		return
	}
	t.finished = true
	if t.from.p.inc != t.inc || !t.from.p.up {
		return
	}
	t.from.p.whenAwake(false, func() {
		l := t.from.loopOf(t.m.Shard)
		l.in.SnapshotsSent = append(l.in.SnapshotsSent, worker.SnapshotSent{
			Shard: t.m.Shard, Replica: t.m.Msg.GetTo(), Err: err,
		})
		l.wake()
	})
}

// sendSnapshot streams a file to a peer.
func (n *node) sendSnapshot(m worker.RaftMessage) {
	w := n.w
	to := w.byID[m.Peer]
	t := &snapTransfer{from: n, to: to, inc: n.p.inc, m: m}
	t.m.Peer = n.id
	f, err := n.disk.files.OpenFile(m.SnapshotFile)
	if err == nil {
		t.content, err = io.ReadAll(f)
		f.Close()
	}
	if err != nil {
		w.violate("W10", fmt.Sprintf("node %d shard %d: cannot read outgoing snapshot: %v", n.id, m.Shard, err))
		return
	}
	t.toInc, t.via = to.p.inc, cmp.Or(n.router.relayTo(to), n)
	w.after(w.net.delay(n.p, to.p)+ms+w.upTo(w.cfg.SnapshotTime), func() { t.arrive(w.now + 13*second) })
}

// arrive delivers the snapshot. During a partition it retries, and fails the transfer at the deadline.
func (t *snapTransfer) arrive(deadline Time) {
	w := t.from.w
	switch {
	case t.from.p.inc != t.inc:
	case (w.net.isCut(t.from.p.id, t.via.p.id) || w.net.isCut(t.via.p.id, t.to.p.id)) && w.now < deadline:
		w.after(100*ms+w.upTo(100*ms), func() { t.arrive(deadline) })
	case w.now >= deadline || !t.via.running() || !t.to.running() || t.to.p.inc != t.toInc:
		t.done(errors.New("peer unreachable"))
	default:
		t.to.p.whenAwake(false, t.receive)
		// Time out if the receiver stays paused.
		w.after(deadline-w.now, func() { t.done(errors.New("snapshot transfer timed out")) })
	}
}

func (t *snapTransfer) receive() {
	n := t.to
	w := n.w
	if t.finished {
		return
	}
	content := t.content
	corrupted := w.cfg.SnapCorruption > 0 && w.chance(w.cfg.SnapCorruption)
	if corrupted {
		w.countFault(FaultCorruptSnapshot)
		content = slices.Clone(content)
		content[w.rng.IntN(len(content))] ^= byte(1 << w.rng.IntN(8))
	}
	n.received++
	index := t.m.Msg.GetSnapshot().GetMetadata().GetIndex()
	name := fmt.Sprintf("%d-%d-%d-in%d-%d.snap", t.m.Shard, t.m.Msg.GetTo(), index, n.p.inc, n.received)
	f, err := n.disk.files.Receive(name, t.m.Shard, index)
	if err == nil && n.disk.full {
		f.Abort()
		err = errFull
	}
	if err == nil {
		if _, err = f.Write(content); err == nil {
			_, err = f.Commit()
		} else {
			f.Abort()
		}
	}
	if err == nil && corrupted {
		w.violate("corruption", "a snapshot that was corrupted in transit was accepted")
	}
	if err != nil {
		t.done(err)
		return
	}
	m := t.m
	m.SnapshotFile = name
	m.Restored, m.RestoredMap, err = lifecycle.Restore(lifecycleEnv{n}, m.Shard, name)
	if err != nil {
		w.violate("snapshot", fmt.Sprintf("node %d shard %d cannot restore a received snapshot: %v",
			n.id, m.Shard, err))
		return
	}
	w.stats.Installed++
	w.coverSnapshot(m.Restored)
	l := n.loopOf(m.Shard)
	l.in.Messages = append(l.in.Messages, m)
	l.wake()
	t.done(nil)
}

// flipBit flips one bit of a snapshot file, selected by the random value x.
func (d *disk) flipBit(name string, x uint64) {
	path := snapDir + "/" + name
	f, err := d.fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		panic(err)
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		panic(err)
	}
	at := int64(x % uint64(st.Size()))
	var b [1]byte
	if _, err := f.ReadAt(b[:], at); err != nil {
		panic(err)
	}
	b[0] ^= 1 << (x >> 40 % 8)
	if _, err := f.WriteAt(b[:], at); err != nil {
		panic(err)
	}
}
