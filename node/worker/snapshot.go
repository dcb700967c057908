package worker

import (
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/raftgroup"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

const (
	// The log may grow to the size of the previous snapshot before the next one is taken. maxSnapshotDistance caps that
	// allowance, in bytes.
	maxSnapshotDistance = 64 << 20
	// snapshotRetryInterval is the backoff after a failed write of a snapshot that a new member needs.
	snapshotRetryInterval = Time(5 * time.Second)
)

// snapshotter writes, sends, installs and deletes the snapshot files of a replica.
type snapshotter struct {
	w *Worker
	r *replica

	lastIndex uint64 // of the last snapshot taken or installed
	logBytes  int64  // appended since then
	fileBytes int64  // size of the last file written

	writing string            // the file being written, or ""
	conf    *raftpb.ConfState // the configuration at that file's index (W14)
	retryAt Time
	damaged bool // the current file is corrupt and must be replaced

	obsolete []obsoleteFile // oldest first
	sending  []outgoingSnapshot
	incoming *RaftMessage // the MsgSnap being stepped
}

// obsoleteFile is a superseded snapshot. It is deleted once its successor is durable and it is not being sent (W10).
type obsoleteFile struct {
	name             string
	successorDurable bool
}

type outgoingSnapshot struct {
	replica uint64
	index   uint64
	file    string
}

// snapshotWriter adapts a state machine's snapshot to WriteSnapshot.Snapshot.
type snapshotWriter struct{ machineSnapshot }

type machineSnapshot interface {
	io.WriterTo
	StateView
}

func (s snapshotWriter) WriteSnapshot(to io.Writer) (int64, error) { return s.WriteTo(to) }

// due reports whether to take a snapshot now. Thresholds vary by up to 20% between replicas, so that neither the
// shards of a node nor a quorum of a shard write at the same time.
func (s *snapshotter) due() bool {
	if s.writing != "" || s.w.snapshotWrites >= s.w.cfg.Snapshots.Concurrent {
		return false
	}
	p := &s.w.cfg.Snapshots
	applied := s.r.sm.Applied()
	if s.r.group.Log.SnapshotStale && applied > s.r.group.Log.Base.Index && s.w.now >= s.retryAt {
		return true
	}
	from := max(s.lastIndex, s.r.group.Log.Base.Index)
	if applied <= from || s.damaged {
		return applied > from
	}
	jitter := s.r.group.ID * 7 % 16
	bytes := max(p.Bytes, min(s.fileBytes, maxSnapshotDistance))
	return s.logBytes >= bytes+bytes/80*int64(jitter) || applied-from >= p.Entries+p.Entries*jitter/80
}

// maybeWrite takes a copy-on-write snapshot, if one is due, and passes it to the host for writing.
func (s *snapshotter) maybeWrite() {
	if r := s.r; s.due() {
		s.lastIndex, s.conf, s.logBytes = r.sm.Applied(), r.group.Log.Conf, 0
		s.writing = fmt.Sprintf("%d-%d-%d.snap", r.shard, r.group.ID, s.lastIndex)
		s.w.snapshotWrites++
		s.w.out.Snapshots = append(s.w.out.Snapshots, WriteSnapshot{
			Shard: r.shard, Index: s.lastIndex, File: s.writing, Snapshot: r.sm.snapshot(),
		})
	}
}

func (w *Worker) snapshotWritten(res *SnapshotWritten) {
	if i := slices.Index(w.abandonedWrites, res.File); i >= 0 {
		w.abandonedWrites = slices.Delete(w.abandonedWrites, i, i+1)
		w.snapshotWrites--
		w.out.RemoveFiles = append(w.out.RemoveFiles, res.File)
	} else if r := w.byShard[res.Shard]; r != nil && r.snapshots.writing == res.File {
		w.snapshotWrites--
		r.Wake()
		r.snapshots.written(res)
	}
}

// written makes a completed snapshot the base of the log and compacts the log.
func (s *snapshotter) written(res *SnapshotWritten) {
	w, log := s.w, s.r.group.Log
	s.writing = ""
	if res.Err != nil {
		w.counters.SnapshotErrors++
		s.r.Log(raftgroup.LevelError, "snapshot could not be written; keeping the log and retrying later",
			"file", res.File, "index", res.Index, "error", res.Err.Error())
		// Retry after half the usual log growth, or after the backoff if a member needs the snapshot.
		s.logBytes, s.retryAt = w.cfg.Snapshots.Bytes/2, w.now+snapshotRetryInterval
		return
	}
	w.counters.SnapshotsWritten++
	term, err := log.Term(res.Index)
	if res.Index <= log.Base.Index || err != nil {
		// A newer snapshot was installed during the write.
		w.out.RemoveFiles = append(w.out.RemoveFiles, res.File)
		return
	}
	s.fileBytes, s.damaged = res.Bytes, false
	to := log.CompactionIndex(res.Index, w.cfg.Snapshots.KeepEntries, w.cfg.Snapshots.KeepBytes)
	for _, o := range s.sending {
		to = min(to, o.index) // the recipient needs the entries after its snapshot
	}
	s.setBase(logstore.Base{Index: res.Index, Term: term, ConfState: s.conf, Snapshot: res.File})
	// Include the hard state: the stored commit index must not be below the base (W11).
	s.r.group.Submit(logstore.Append{Base: new(log.Base), HardState: new(log.Hard), TruncateTo: to, NeedSync: true})
	log.Compact(to)
	s.r.Log(raftgroup.LevelInfo, "snapshot written", "index", res.Index, "bytes", res.Bytes, "truncated_to", to)
}

// setBase switches the log to a new snapshot and marks the previous file as obsolete.
func (s *snapshotter) setBase(base logstore.Base) {
	log := s.r.group.Log
	if f := log.Base.Snapshot; f != "" && f != base.Snapshot {
		s.obsolete = append(s.obsolete, obsoleteFile{name: f})
	}
	log.Base, log.SnapshotStale = base, false
}

// baseDurable is called when the log store has durably switched to a new snapshot. Older snapshot files may then be
// deleted.
func (s *snapshotter) baseDurable(base *logstore.Base) {
	for i := 0; i < len(s.obsolete) && s.obsolete[i].name != base.Snapshot; i++ {
		s.obsolete[i].successorDurable = true
	}
	s.removeObsolete()
}

func (s *snapshotter) removeObsolete() {
	s.obsolete = slices.DeleteFunc(s.obsolete, func(o obsoleteFile) bool {
		usesFile := func(x outgoingSnapshot) bool { return x.file == o.name }
		if !o.successorDurable || slices.ContainsFunc(s.sending, usesFile) {
			return false
		}
		s.w.out.RemoveFiles = append(s.w.out.RemoveFiles, o.name)
		return true
	})
}

// attachFile sets the file of an outbound MsgSnap. It returns false if the message must be dropped.
func (s *snapshotter) attachFile(m *RaftMessage) bool {
	to, index := m.Msg.GetTo(), m.Msg.GetSnapshot().GetMetadata().GetIndex()
	sameRecipient := func(x outgoingSnapshot) bool { return x.replica == to }
	if index != s.r.group.Log.Base.Index || slices.ContainsFunc(s.sending, sameRecipient) {
		// The snapshot was superseded in this step, or an earlier one is still in flight. Raft will retry.
		s.r.group.Raft.ReportSnapshot(to, raft.SnapshotFailure)
		return false
	}
	m.SnapshotFile = s.r.group.Log.Base.Snapshot
	s.sending = append(s.sending, outgoingSnapshot{to, index, m.SnapshotFile})
	return true
}

// sent informs raft of the result of a snapshot transfer. Raft pauses replication to the recipient until then.
func (s *snapshotter) sent(res *SnapshotSent) {
	i := slices.IndexFunc(s.sending, func(x outgoingSnapshot) bool { return x.replica == res.Replica })
	if i < 0 {
		return
	}
	s.sending = slices.Delete(s.sending, i, i+1)
	s.removeObsolete()
	status := raft.SnapshotFinish
	if res.Err != nil {
		status = raft.SnapshotFailure // the transport logs the error
	}
	if res.Damaged && !s.damaged {
		s.damaged = true
		s.r.Log(raftgroup.LevelError, "local snapshot is damaged; writing a new one after the next entry",
			"file", s.r.group.Log.Base.Snapshot)
	}
	s.r.group.Raft.ReportSnapshot(res.Replica, status)
	s.r.Wake()
}

// hasRestoredState reports whether an inbound MsgSnap has a file and a state machine of the right type and index.
func (m *RaftMessage) hasRestoredState() bool {
	return m.SnapshotFile != "" && m.restoredIndex() == m.Msg.GetSnapshot().GetMetadata().GetIndex() &&
		(m.Restored != nil) == (m.Shard != 0)
}

func (m *RaftMessage) restoredIndex() uint64 {
	switch {
	case m.Restored != nil && m.RestoredMap == nil:
		return m.Restored.Applied()
	case m.Restored == nil && m.RestoredMap != nil:
		return m.RestoredMap.Applied()
	}
	return 0
}

// receive steps an inbound MsgSnap. If raft accepts it, the next Ready installs it. Otherwise its file is deleted.
func (s *snapshotter) receive(m *RaftMessage) {
	// Handle earlier Readys first, so that the next one reflects only this message.
	if !s.r.drainReady() {
		return
	}
	s.incoming = m
	s.r.group.Step(m.Msg)
	if s.r.drainReady() && s.incoming != nil && m.SnapshotFile != s.r.group.Log.Base.Snapshot {
		s.w.out.RemoveFiles = append(s.w.out.RemoveFiles, m.SnapshotFile)
	}
	s.incoming = nil
}

// beforeAppend installs the snapshot of a MsgStorageAppend, if any, and counts its entries towards the next snapshot.
func (s *snapshotter) beforeAppend(m *raftpb.Message) {
	if !raft.IsEmptySnap(m.GetSnapshot()) {
		s.install(m.GetSnapshot().GetMetadata())
	}
	for _, e := range m.GetEntries() {
		s.logBytes += raftgroup.EntrySize(e)
	}
}

// install replaces the state machine and the log with the incoming snapshot.
func (s *snapshotter) install(md *raftpb.SnapshotMetadata) {
	r, in := s.r, s.incoming
	if in == nil || in.restoredIndex() != md.GetIndex() {
		panic(fmt.Sprintf("worker: shard %d: raft accepted a snapshot at index %d that was not received",
			r.shard, md.GetIndex()))
	}
	s.w.sessions.removeAll(r)
	r.setMachine(in.Restored, in.RestoredMap)
	base := logstore.Base{
		Index: md.GetIndex(), Term: md.GetTerm(), ConfState: md.GetConfState(), Snapshot: in.SnapshotFile,
	}
	s.setBase(base)
	r.group.Log.Reset(base)
	s.incoming, s.logBytes, s.lastIndex, s.damaged = nil, 0, base.Index, false
	r.checkpoint = leaseCheckpoint{}
	if in.RestoredMap != nil {
		s.w.out.Map = in.RestoredMap.Map()
	}
	s.w.counters.SnapshotsInstalled++
	r.Log(raftgroup.LevelInfo, "snapshot installed", "index", base.Index, "term", base.Term)
}
