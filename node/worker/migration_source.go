package worker

import (
	"fmt"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// destinationLiveness is how long a destination is assumed to have a quorum, measured from the sending of
	// a step that it committed (W15).
	destinationLiveness = Time(time.Second)
	// A destination in another region whose RTT is at least remoteRTT gets spans of about remoteSpanNames locks,
	// because a mostly idle TCP connection has a small congestion window. Each fast import doubles the number of spans
	// that are frozen together, up to maxSpansPerFreeze; that many still fit in one Import chunk.
	remoteSpanNames, maxSpansPerFreeze, remoteRTT = 50, 32, Time(10 * time.Millisecond)
	// For other destinations, up to localSpansPerFreeze spans make up Limits.SpanNames. An import is fast within
	// fastLocalImport, and slow beyond twice that time. Frozen names are unavailable, so a loaded cluster must
	// freeze fewer of them at once.
	localSpansPerFreeze, fastLocalImport = 4, Time(100 * time.Millisecond)
	// maxRTT caps the RTT estimate of a slow destination.
	maxRTT = Time(time.Second)
	// driveTimeout is the time after the last DriveMigration request during which new spans may start.
	driveTimeout = Time(5 * time.Second)
	// Bounds of the exponential backoff after a failed span.
	minSpanBackoff, maxSpanBackoff = Time(time.Second), Time(15 * time.Second)
	// After a migration made a List fail, the next span waits listRetryGap for the retry, and up to
	// maxListGap while lists are running. Otherwise no list could complete during a migration.
	listRetryGap, maxListGap = Time(50 * time.Millisecond), Time(500 * time.Millisecond)
	// sealSpan is an unused span number. An Unfreeze with it marks the migration as completed.
	sealSpan = 1<<32 - 1
)

// migrationSource migrates lock names to another shard, one span at a time. Progress is recorded in the state
// machines of both shards, so a new leader can resume without this state.
type migrationSource struct {
	owners
	job migrationJob
	// span may belong to a migration other than the current job's, if an earlier leader froze it.
	span frozenSpan

	commandPending bool // a Freeze, Purge, Unfreeze or Assign has not applied yet
	// frozeAt is the proposal time of a Freeze that has applied but that advanceSpan has not seen yet, or 0.
	frozeAt Time

	call           *stepCall // the request in flight to the destination, or nil
	destGeneration uint64    // from the destination's last response
}

// migrationJob is the progress of the newest migration requested by the placement driver.
type migrationJob struct {
	req         *DriveMigration // nil if there is none
	requestedAt Time
	completed   bool // no further span can be frozen (W17)

	unsplit        []shard.Selector // not yet divided into spans
	splitter       *shard.Splitter  // scan of unsplit[0]
	spans          []shard.Selector // not yet frozen
	total, moved   uint64           // lock counts
	spansPerFreeze int              // how many spans one Freeze may combine
	freezing       int              // how many spans the last Freeze combined

	maxSpansPerFreeze int

	rtt    Time // latency of the last Begin, including its commit; 0 if unknown
	liveAt Time // send time of the last step that the destination committed, or 0

	backoff, notBefore Time
	blockedReason      string
	exceededLimit      string // the destination's limit that rejected the latest span
	listRejectedAt     Time   // when a migration last made a List fail, or 0
}

// is reports whether the job belongs to the migration with the given ID.
func (j *migrationJob) is(id uint64) bool { return j.req != nil && j.req.Migration == id }

// timeout returns d plus four RTTs to the destination.
func (j *migrationJob) timeout(d Time) Time { return d + 4*j.rtt }

// distant reports whether the destination gets very small spans. Latency alone cannot decide that: it also rises under
// load, and such spans would add too much load, since each costs a scan of the shard and three commits.
func (j *migrationJob) distant() bool { return j.rtt >= remoteRTT && j.req != nil && j.req.Remote }

// nextSpan merges up to spansPerFreeze adjacent spans into the selector for the next Freeze.
func (j *migrationJob) nextSpan() shard.Selector {
	sel := j.spans[0]
	for j.freezing = 1; j.freezing < min(j.spansPerFreeze, len(j.spans)); j.freezing++ {
		merged := shard.With([]shard.Selector{sel}, j.spans[j.freezing])
		if len(merged) > 1 {
			break // not adjacent
		}
		sel = merged[0]
	}
	return sel
}

// adjustSpansPerFreeze doubles spansPerFreeze after a fast import, and halves it after a slow one.
func (j *migrationJob) adjustSpansPerFreeze(latency Time) {
	fast, slow := fastLocalImport, 2*fastLocalImport
	if j.distant() {
		fast, slow = j.rtt*3/2, 2*j.rtt
	}
	if latency < fast {
		j.spansPerFreeze = min(2*max(j.spansPerFreeze, 1), j.maxSpansPerFreeze)
	} else if latency > slow {
		j.spansPerFreeze /= 2
	}
}

// backOff delays the next span.
func (j *migrationJob) backOff(now Time, reason string) {
	j.backoff = min(max(2*j.backoff, minSpanBackoff), maxSpanBackoff)
	j.notBefore, j.blockedReason = now+j.backoff, reason
}

// split does one step's share of dividing the names into spans. A Freeze covers at most about locksPerFreeze locks.
func (j *migrationJob) split(m *shard.Machine, locksPerFreeze int) {
	if j.splitter == nil {
		j.splitter = shard.NewSplitter(j.unsplit[0])
	}
	if m.ScanSplitter(j.splitter, scanPerStep) {
		size := max(locksPerFreeze/localSpansPerFreeze, 1)
		if j.distant() {
			size = min(size, remoteSpanNames)
		}
		j.maxSpansPerFreeze = min(locksPerFreeze/size, maxSpansPerFreeze)
		j.spansPerFreeze = min(j.spansPerFreeze, j.maxSpansPerFreeze)
		j.spans = append(j.spans, j.splitter.Spans(size)...)
		j.total += uint64(j.splitter.Names())
		j.unsplit, j.splitter = j.unsplit[1:], nil
	}
}

// driveMigration queues a DriveMigration for a ReadIndex round. A deposed leader could report names as
// migrated that the shard has since imported.
func (w *Worker) driveMigration(q DriveMigration) {
	switch r := w.byShard[q.Shard]; {
	case r == nil:
		w.out.MigrationProgress = append(w.out.MigrationProgress, MigrationProgress{ID: q.ID, Err: ErrNotLeader})
	case r.m == nil:
		r.rejectRead(&readItem{migration: &q}, ErrNotLeader)
	default:
		r.admitRead(readItem{migration: &q})
	}
}

// drive starts or continues the requested migration and responds with its progress.
func (s *migrationSource) drive(q *DriveMigration) {
	j := &s.job
	if j.req == nil || j.req.Migration < q.Migration {
		*j = migrationJob{req: q}
	}
	resp := MigrationProgress{
		ID: q.ID, Leader: s.w.cfg.Node, Term: s.r.group.Term, Moved: shard.WithoutAll(q.Names, s.r.m.Selectors()),
	}
	if j.is(q.Migration) {
		j.requestedAt = s.w.now
		j.req.Stop = j.req.Stop || q.Stop // a delayed request must not undo a stop
		resp.Completed, resp.NamesMoved, resp.NamesTotal = j.completed, j.moved, j.total
		resp.ExceededLimit = j.exceededLimit
		switch {
		case j.completed:
		case !s.mayFreeze():
			resp.BlockedReason = transferInProgress
		default:
			resp.BlockedReason = j.blockedReason
		}
	}
	s.w.out.MigrationProgress = append(s.w.out.MigrationProgress, resp)
}

// mayFreeze is false if the leader is about to step down, which would leave the span frozen until its
// successor resolves it.
func (s *migrationSource) mayFreeze() bool { return !s.l.leaving() && !s.w.draining }

// advance takes the next action. In order of priority, that is a pending assignment, the activation of a purged
// span, a span frozen in any term, or the next span of the job.
func (s *migrationSource) advance() {
	if !s.l.servesLocks() || s.commandPending {
		return
	}
	if s.r.awaitsAssignment() {
		s.enqueue(shard.KindAssign, new(*s.r.assign))
		return
	}
	if j := &s.job; j.req != nil && j.req.Abandon && !j.completed {
		s.seal()
		return
	}
	if s.span.outcome == shard.SpanPurged {
		s.maybeSend()
		return
	}
	running := s.job.req != nil && !s.job.completed
	frozen := slices.DeleteFunc(s.r.m.FrozenSpans(), func(f shard.FrozenSpan) bool { return f.Incoming })
	if len(frozen) > 0 {
		s.advanceSpan(&frozen[0])
		return
	}
	s.span.closeExport()
	s.span = frozenSpan{}
	if running {
		s.advanceJob()
	}
}

// busy reports whether a span is frozen or a migration is being driven.
func (s *migrationSource) busy() bool {
	j := &s.job
	return s.span.migration != 0 || j.req != nil && !j.completed && s.w.now-j.requestedAt <= driveTimeout
}

// nextDeadline returns the time of the next retry, timeout or end of a backoff, or 0.
func (s *migrationSource) nextDeadline() (at Time) {
	j := &s.job
	if s.call != nil {
		at = s.call.retryAt
	}
	if s.span.exporting() {
		at = earliest(at, s.span.trackedAt+j.timeout(importTimeout))
	}
	for _, t := range []Time{j.notBefore, j.listRejectedAt + listRetryGap, j.listRejectedAt + maxListGap} {
		if j.req != nil && t > s.w.now {
			at = earliest(at, t)
		}
	}
	return at
}

// advanceJob prepares the next Freeze, or completes the migration.
func (s *migrationSource) advanceJob() {
	j, req, now := &s.job, s.job.req, s.w.now
	if len(j.unsplit)+len(j.spans) == 0 {
		// Start a pass over the requested names that the shard still owns. Later passes retry unfrozen spans.
		j.unsplit, j.total = shard.WithoutAll(req.Names, shard.WithoutAll(req.Names, s.r.m.Selectors())), j.moved
	}
	switch {
	case req.Stop || len(j.unsplit)+len(j.spans) == 0:
		s.seal()
	case !s.mayFreeze(), now-j.requestedAt > driveTimeout, now < j.notBefore, s.yieldsToLists():
		s.call = nil
	case s.call != nil:
		s.maybeSend()
	case j.rtt != 0 && len(j.unsplit) > 0: // wait until s.scan has divided the names into spans
	case j.rtt == 0 || j.liveAt == 0 || now-j.liveAt >= destinationLiveness+j.rtt:
		s.startCall(req.To, shard.KindBeginMigration, &shard.Migration{
			ID: req.Migration, CompletedBelow: req.Migration, Peer: s.r.shard,
		})
	case s.l.proposer.canPropose():
		s.freeze()
	}
}

// seal queues the entry that completes the job. It unfreezes any span that is left, and makes the state machine reject
// delayed commands of the migration (W17).
func (s *migrationSource) seal() {
	j := &s.job
	s.span.closeExport()
	j.unsplit, j.splitter, j.spans, s.span, s.call = nil, nil, nil, frozenSpan{}, nil
	s.enqueue(shard.KindUnfreeze, &shard.Migration{
		ID: j.req.Migration, CompletedBelow: j.req.Migration + 1, Span: sealSpan, Peer: j.req.To,
	})
}

func (s *migrationSource) yieldsToLists() bool {
	at := s.job.listRejectedAt
	return at != 0 && (s.w.now < at+listRetryGap || len(s.l.lists.active) > 0 && s.w.now < at+maxListGap)
}

// scan does one step's share of exporting the frozen span or of splitting the job into spans.
func (s *migrationSource) scan() {
	switch {
	case s.commandPending || s.call != nil:
		return
	case s.span.exporting():
		s.exportChunk()
	case s.span.migration == 0 && s.job.rtt != 0 && len(s.job.unsplit) > 0:
		s.job.split(s.r.m, s.w.cfg.Limits.SpanNames)
	default:
		return
	}
	if s.call == nil {
		s.r.yield()
	}
}

// freeze queues the Freeze of the job's next span.
func (s *migrationSource) freeze() {
	req := s.job.req
	m := &shard.Migration{
		ID: req.Migration, CompletedBelow: req.Migration, Span: 1, Peer: req.To, Selector: s.job.nextSpan(),
	}
	for _, v := range s.r.m.Migrations() {
		if v.ID == m.ID {
			m.Span = uint32(len(v.Spans)) + 1
		}
	}
	s.enqueue(shard.KindFreeze, m)
}

// enqueue queues a Freeze, Purge, Unfreeze or Assign for this shard's log.
func (s *migrationSource) enqueue(k shard.Kind, m *shard.Migration) {
	m.Generation = s.r.m.Generation()
	s.commandPending = true
	s.l.proposer.enqueueInternal(shard.Command{Kind: k, Migration: m}, 0)
}

// applied handles the result of a Freeze, Purge, Unfreeze or Assign.
func (s *migrationSource) applied(o *op, res *shard.Result, proposed Time) {
	j, m := &s.job, o.migration
	s.commandPending = false
	switch current := j.is(m.ID); {
	case o.kind == shard.KindAssign:
		// An assignment cancels earlier migrations and their frozen spans.
		s.span.closeExport()
		s.span, s.call, j.req, s.r.assign = frozenSpan{}, nil, nil, nil
		s.r.Log(raftgroup.LevelWarn, "applied ownership assignment from the placement map",
			"assignment", m.ID, "status", res.Status)
	case res.Status == shard.StatusWrongGeneration: // s.advance retries with the current generation
	case m.Span == sealSpan:
		if current {
			j.completed = true
			s.r.Log(raftgroup.LevelInfo, "migration completed", "migration", m.ID, "to_shard", uint32(m.Peer),
				"names_moved", j.moved)
		}
	case o.kind == shard.KindPurge && res.Status != shard.StatusOK: // the span is no longer frozen
	case o.kind == shard.KindPurge:
		s.activate()
		s.w.counters.SpansMoved++
		s.w.counters.NamesMoved += s.span.names
		if current {
			j.moved, j.exceededLimit = j.moved+s.span.names, ""
			j.total, j.backoff, j.blockedReason = max(j.total, j.moved), 0, ""
		}
	case o.kind == shard.KindUnfreeze:
		s.w.counters.SpansUnfrozen++
		j.spansPerFreeze /= 2
		j.backOff(s.w.now, j.blockedReason)
	case res.Status == shard.StatusOK: // this and the remaining cases are results of a Freeze
		s.frozeAt = proposed
		if current {
			j.spans = j.spans[j.freezing:]
		}
	case current && res.Status == shard.StatusNoMigration:
		j.req.Stop = true // an earlier leader completed the migration
	case current:
		j.spans = nil // split the names again
		j.backOff(s.w.now, fmt.Sprintf("shard %d cannot freeze the span: %s", s.r.shard, rejection(res)))
	}
}
