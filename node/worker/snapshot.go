package worker

import (
	"fmt"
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
	snapshotRetryInterval = 5 * time.Second
)

// snapshotter writes, sends, installs and deletes the snapshot files of a replica.
type snapshotter struct {
	*shardEnv

	lastIndex uint64 // of the last snapshot taken or installed
	logBytes  int64  // appended since then
	fileBytes int64  // size of the last file written

	writing string            // the file being written, or ""
	conf    *raftpb.ConfState // the configuration at that file's index (W14)
	retryAt Time
	damaged bool // the current file is corrupt and must be replaced

	obsolete []obsoleteFile // oldest first
	sending  []outgoingSnapshot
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

// due reports whether to take a snapshot now. Thresholds vary by up to 20% between replicas, so that neither the
// shards of a node nor a quorum of a shard write at the same time.
func (s *snapshotter) due() bool {
	if s.writing != "" || s.snapshotWrites >= s.cfg.Snapshots.Concurrent {
		return false
	}
	p := &s.cfg.Snapshots
	applied := s.sm.Applied()
	if s.group.Log.SnapshotStale && applied > s.group.Log.Base.Index && s.now >= s.retryAt {
		return true
	}
	from := max(s.lastIndex, s.group.Log.Base.Index)
	if applied <= from || s.damaged {
		return applied > from
	}
	jitter := s.group.ID * 7 % 16
	bytes := min(max(p.Bytes, min(s.fileBytes, maxSnapshotDistance)), s.replicaBytes()*3/4)
	entries := p.Entries
	if _, isMeta := s.sm.(metaMachine); isMeta {
		entries = min(entries, maxMetaEntries)
	}
	return s.logBytes >= bytes+bytes/80*int64(jitter) || applied-from >= entries+entries*jitter/80
}

// maybeWrite takes a copy-on-write snapshot, if one is due, and passes it to the host for writing.
func (s *snapshotter) maybeWrite() {
	if s.due() {
		s.lastIndex, s.conf, s.logBytes = s.sm.Applied(), s.group.Log.Conf, 0
		s.writing = fmt.Sprintf("%d-%d-%d.snap", s.shard, s.group.ID, s.lastIndex)
		s.snapshotWrites++
		s.out.Snapshots = append(s.out.Snapshots, WriteSnapshot{
			Shard: s.shard, Index: s.lastIndex, File: s.writing, Snapshot: s.sm.snapshot(),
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
	log := s.group.Log
	s.writing = ""
	if res.Err != nil {
		s.counters.SnapshotErrors++
		s.Log(raftgroup.LevelError, "snapshot could not be written; keeping the log and retrying later",
			"file", res.File, "index", res.Index, "error", res.Err.Error())
		// Retry after half the usual log growth, or after the backoff if a member needs the snapshot.
		s.logBytes, s.retryAt = min(s.cfg.Snapshots.Bytes, s.replicaBytes())/2, s.now+snapshotRetryInterval
		return
	}
	s.counters.SnapshotsWritten++
	term, err := log.Term(res.Index)
	if res.Index <= log.Base.Index || err != nil {
		// A newer snapshot was installed during the write.
		s.out.RemoveFiles = append(s.out.RemoveFiles, res.File)
		return
	}
	s.fileBytes, s.damaged = res.Bytes, false
	keepBytes := min(s.cfg.Snapshots.KeepBytes, s.replicaBytes()/4)
	to := log.CompactionIndex(res.Index, s.cfg.Snapshots.KeepEntries, keepBytes)
	for _, o := range s.sending {
		to = min(to, o.index) // the recipient needs the entries after its snapshot
	}
	s.setBase(logstore.Base{Index: res.Index, Term: term, ConfState: s.conf, Snapshot: res.File})
	// Include the hard state: the stored commit index must not be below the base (W11).
	s.group.Submit(logstore.Append{Base: new(log.Base), HardState: new(log.Hard), TruncateTo: to, NeedSync: true})
	log.Compact(to)
	s.Log(raftgroup.LevelInfo, "snapshot written", "index", res.Index, "bytes", res.Bytes, "truncated_to", to)
}

// setBase switches the log to a new snapshot and marks the previous file as obsolete.
func (s *snapshotter) setBase(base logstore.Base) {
	log := s.group.Log
	if f := log.Base.Snapshot; f != "" && f != base.Snapshot {
		s.obsolete = append(s.obsolete, obsoleteFile{name: f})
	}
	log.Base, log.SnapshotStale = base, false
}

// baseDurable is called when the log store has durably switched to a new snapshot. Older snapshot files may then be
// deleted.
func (s *snapshotter) baseDurable(base *logstore.Base) {
	if base.Snapshot == "" {
		return // the base of an uninitialized replica precedes all files
	}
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
		s.out.RemoveFiles = append(s.out.RemoveFiles, o.name)
		return true
	})
}

// attachFile sets the file of an outbound MsgSnap. It returns false if the message must be dropped.
func (s *snapshotter) attachFile(m *RaftMessage) bool {
	to, index := m.Msg.GetTo(), m.Msg.GetSnapshot().GetMetadata().GetIndex()
	sameRecipient := func(x outgoingSnapshot) bool { return x.replica == to }
	if index != s.group.Log.Base.Index || slices.ContainsFunc(s.sending, sameRecipient) {
		// The snapshot was superseded in this step, or an earlier one is still in flight. Raft will retry.
		s.group.Raft.ReportSnapshot(to, raft.SnapshotFailure)
		return false
	}
	m.SnapshotFile = s.group.Log.Base.Snapshot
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
		s.Log(raftgroup.LevelError, "local snapshot is damaged; writing a new one after the next entry",
			"file", s.group.Log.Base.Snapshot)
	}
	s.group.Raft.ReportSnapshot(res.Replica, status)
	s.Wake()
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

// receiveSnapshot steps an inbound MsgSnap. If raft accepts it, the next Ready installs it. Otherwise its file is
// deleted.
func (r *replica) receiveSnapshot(m *RaftMessage) {
	// Handle earlier Readys first, so that the next one reflects only this message.
	if !r.drainReady() {
		return
	}
	r.incoming = m
	r.group.Step(m.Msg)
	if r.drainReady() && r.incoming != nil && m.SnapshotFile != r.group.Log.Base.Snapshot {
		r.out.RemoveFiles = append(r.out.RemoveFiles, m.SnapshotFile)
	}
	r.incoming = nil
}

// appended counts entries towards the next snapshot.
func (s *snapshotter) appended(entries []*raftpb.Entry) {
	for _, e := range entries {
		s.logBytes += raftgroup.EntrySize(e)
	}
}

// installSnapshot replaces the state machine and the log with the incoming snapshot.
func (r *replica) installSnapshot(md *raftpb.SnapshotMetadata) {
	in := r.incoming
	if in == nil || in.restoredIndex() != md.GetIndex() {
		panic(fmt.Sprintf("worker: shard %d: raft accepted a snapshot at index %d that was not received",
			r.shard, md.GetIndex()))
	}
	r.setMachine(in.Restored, in.RestoredMap)
	r.incoming = nil
	r.snapshots.installed(logstore.Base{
		Index: md.GetIndex(), Term: md.GetTerm(), ConfState: md.GetConfState(), Snapshot: in.SnapshotFile,
	})
	if in.RestoredMap != nil && r.checkReplay(r.stored, false) {
		r.out.Map = in.RestoredMap.Map()
	}
}

func (s *snapshotter) installed(base logstore.Base) {
	s.setBase(base)
	s.group.Log.Reset(base)
	s.logBytes, s.lastIndex, s.damaged = 0, base.Index, false
	s.counters.SnapshotsInstalled++
	s.Log(raftgroup.LevelInfo, "snapshot installed", "index", base.Index, "term", base.Term)
}
