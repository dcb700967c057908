package worker

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// destinationLiveness is how long a destination is assumed to have a quorum, measured from the sending of
	// a step that it committed (W16).
	destinationLiveness = time.Second
	// A destination in another region whose RTT is at least remoteRTT gets spans of about remoteSpanNames locks,
	// because a mostly idle TCP connection has a small congestion window. Each fast import doubles the number of spans
	// that are frozen together, up to maxSpansPerFreeze; that many still fit in one Import chunk.
	remoteSpanNames, maxSpansPerFreeze, remoteRTT = 50, 32, 10 * time.Millisecond
	// For other destinations, up to localSpansPerFreeze spans make up Limits.SpanNames. An import is fast within
	// fastLocalImport, and slow beyond twice that time. Frozen names are unavailable, so a loaded cluster must
	// freeze fewer of them at once.
	localSpansPerFreeze, fastLocalImport = 4, 100 * time.Millisecond
	// maxRTT caps the RTT estimate of a slow destination.
	maxRTT = time.Second
	// driveTimeout is the time after the last DriveMigration request during which new spans may start.
	driveTimeout = 5 * time.Second
	// Bounds of the exponential backoff after a failed span.
	minSpanBackoff, maxSpanBackoff = time.Second, 15 * time.Second
	// After a migration made a List fail, the next span waits listRetryGap for the retry, and up to
	// maxListGap while lists are running. Otherwise no list could complete during a migration.
	listRetryGap, maxListGap = 50 * time.Millisecond, 500 * time.Millisecond
	// sealSpan is an unused span number. An Unfreeze with it marks the migration as completed.
	sealSpan = 1<<32 - 1
)

// migrationSource migrates lock names to another shard, one span at a time. Progress is recorded in the state
// machines of both shards, so a new leader can resume without this state.
type migrationSource struct {
	*termEnv
	proposer *proposer
	leases   *lessor
	lists    *lister
	sweep    *limitSweep

	job migrationJob
	// span may belong to a migration other than the current job's, if an earlier leader froze it.
	span frozenSpan

	commandPending bool // a Freeze, Purge, Unfreeze or Assign has not applied yet
	// frozeAt is the proposal time of a Freeze that has applied but that advanceSpan has not seen yet, or 0.
	frozeAt Time

	call           *stepCall // the request in flight to the destination, or nil
	destGeneration uint64    // from the destination's last response
}

// migrationRequest is a migration as its [placement.LeadingShard] sees it.
type migrationRequest struct {
	// Migration is the migration's ID. A shard takes part in one migration at a time, so its migrations with lower IDs
	// are completed.
	Migration uint64
	To        shard.ID // the other shard
	// Remote is set if the destination is in another region.
	Remote bool
	Names  []shard.Selector
	// Stop completes the migration without starting further spans, and aborts the import of the current one.
	Stop bool
	// Abandon completes the migration without To, which has lost its quorum and serves no name until this shard has
	// responded. This shard may then be the destination. It keeps the names that it owns, including frozen ones.
	Abandon bool
}

// migrationJob is the progress of the newest migration requested by the placement driver.
type migrationJob struct {
	req         *migrationRequest // nil if there is none
	requestedAt Time
	completed   bool // no further span can be frozen (W17)

	unsplit        []shard.Selector // not yet divided into spans
	splitter       *shard.Splitter  // scan of unsplit[0]
	spans          []shard.Selector // not yet frozen
	total, moved   uint64           // lock counts
	mostChunks     uint32           // of any import since a span last moved
	spansPerFreeze int              // how many spans one Freeze may combine
	freezing       int              // how many spans the last Freeze combined

	maxSpansPerFreeze int

	rtt    Time // latency of the last Begin, including its commit; 0 if unknown
	liveAt Time // send time of the last step that the destination committed, or 0

	backoff, notBefore Time
	blockedReason      string
	backoffReason      string // outlasts the start of a retry, until a span has moved
	exceededLimit      string // the destination's limit that rejected the latest span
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
	j.notBefore, j.blockedReason, j.backoffReason = now+j.backoff, reason, reason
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

// drive starts or continues a migration and returns its progress.
func (s *migrationSource) drive(m *placementv1.Migration) *nodev1.DriveMigrationResponse {
	j, names := &s.job, placement.DecodeSelectors(m.Names)
	leading, other := placement.LeadingShard(m)
	if j.req == nil || j.req.Migration < m.Id {
		*j = migrationJob{req: &migrationRequest{
			Migration: m.Id, To: shard.ID(other), Names: names,
			Remote: m.Kind == placementv1.MigrationKind_MIGRATION_KIND_HOME, Abandon: m.RecoveringShard != 0,
		}}
	}
	moved := shard.WithoutAll(names, s.m.Selectors())
	if leading == m.ToShard { // the names that the destination lacks are those that have not moved
		moved = shard.WithoutAll(names, moved)
	}
	resp := &nodev1.DriveMigrationResponse{
		LeaderNode: uint64(s.cfg.Node), Term: s.group.Term, Moved: placement.EncodeSelectors(moved),
	}
	if j.is(m.Id) {
		j.requestedAt = s.now
		j.req.Stop = j.req.Stop || m.CancelReason != "" // a delayed request must not undo a stop
		resp.Completed, resp.NamesMoved, resp.Names = j.completed, j.moved, j.total
		resp.ExceededLimit, resp.Chunks = j.exceededLimit, j.mostChunks
		switch {
		case j.completed:
		case !s.mayFreeze():
			resp.BlockedOn = transferInProgress
		case s.span.exporting() && s.now-s.span.trackedAt > j.timeout(importTimeout):
			resp.BlockedOn = fmt.Sprintf("shard %d is still importing a large span", s.span.to)
		default:
			resp.BlockedOn = cmp.Or(j.blockedReason, j.backoffReason)
		}
	}
	return resp
}

// mayFreeze is false if the leader is about to step down, which would leave the span frozen until its
// successor resolves it.
func (s *migrationSource) mayFreeze() bool { return !s.leaving() && !s.draining }

// advance takes the next action. In order of priority, that is a pending assignment, the activation of a purged
// span, a span frozen in any term, or the next span of the job.
func (s *migrationSource) advance() {
	if !s.servesLocks() || s.commandPending {
		return
	}
	if s.awaitsAssignment() {
		s.enqueue(shard.KindAssign, new(*s.assign))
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
	frozen := slices.DeleteFunc(s.m.FrozenSpans(), func(f shard.FrozenSpan) bool { return f.Incoming })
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

// stop releases the export of the frozen span, if any.
func (s *migrationSource) stop() { s.span.closeExport() }

// busy reports whether a span is frozen or a migration is being driven.
func (s *migrationSource) busy() bool {
	j := &s.job
	return s.span.migration != 0 || j.req != nil && !j.completed && s.now-j.requestedAt <= driveTimeout
}

// nextDeadline returns the time of the next retry, timeout or end of a backoff, or 0.
func (s *migrationSource) nextDeadline() (at Time) {
	j := &s.job
	if s.call != nil {
		at = s.call.retryAt
	}
	if s.span.exporting() {
		at = earliest(at, s.span.progressedAt+j.timeout(importTimeout))
	}
	listRejectedAt, _ := s.lists.status()
	for _, t := range []Time{j.notBefore, listRejectedAt + listRetryGap, listRejectedAt + maxListGap} {
		if j.req != nil && t > s.now {
			at = earliest(at, t)
		}
	}
	return at
}

// advanceJob prepares the next Freeze, or completes the migration.
func (s *migrationSource) advanceJob() {
	j, req, now := &s.job, s.job.req, s.now
	if len(j.unsplit)+len(j.spans) == 0 {
		// Start a pass over the requested names that the shard still owns. Later passes retry unfrozen spans.
		j.unsplit, j.total = shard.WithoutAll(req.Names, shard.WithoutAll(req.Names, s.m.Selectors())), j.moved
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
			ID: req.Migration, CompletedBelow: req.Migration, Peer: s.shard,
		})
	case s.proposer.canPropose() && s.sweep.settled(): // W28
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
	at, running := s.lists.status()
	return at != 0 && (s.now < at+listRetryGap || running && s.now < at+maxListGap)
}

// scan does one step's share of exporting the frozen span or of splitting the job into spans.
func (s *migrationSource) scan() {
	switch {
	case s.commandPending || s.call != nil:
		return
	case s.span.exporting():
		s.exportChunk()
	case s.span.migration == 0 && s.job.rtt != 0 && len(s.job.unsplit) > 0:
		s.job.split(s.m, s.cfg.Limits.SpanNames)
	default:
		return
	}
	if s.call == nil {
		s.yield()
	}
}

// freeze queues the Freeze of the job's next span.
func (s *migrationSource) freeze() {
	req := s.job.req
	m := &shard.Migration{
		ID: req.Migration, CompletedBelow: req.Migration, Span: 1, Peer: req.To, Selector: s.job.nextSpan(),
	}
	for _, v := range s.m.Migrations() {
		if v.ID == m.ID {
			m.Span = uint32(len(v.Spans)) + 1
		}
	}
	s.enqueue(shard.KindFreeze, m)
}

// enqueue queues a Freeze, Purge, Unfreeze or Assign for this shard's log.
func (s *migrationSource) enqueue(k shard.Kind, m *shard.Migration) {
	m.Generation = s.m.Generation()
	s.commandPending = true
	s.proposer.enqueueInternal(shard.Command{Kind: k, Migration: m}, 0)
}

// applied handles the result of a Freeze, Purge, Unfreeze or Assign.
func (s *migrationSource) applied(o *op, res *shard.Result, proposed Time) {
	j, m := &s.job, o.migration
	s.commandPending = false
	switch current := j.is(m.ID); {
	case o.kind == shard.KindAssign:
		// An assignment cancels earlier migrations and their frozen spans.
		s.span.closeExport()
		s.span, s.call, j.req = frozenSpan{}, nil, nil
		s.setAssignment(nil)
		s.Log(raftgroup.LevelWarn, "applied ownership assignment from the placement map",
			"assignment", m.ID, "status", res.Status)
	case res.Status == shard.StatusWrongGeneration: // s.advance retries with the current generation
	case m.Span == sealSpan:
		if current {
			j.completed = true
			s.Log(raftgroup.LevelInfo, "migration completed", "migration", m.ID, "to_shard", uint32(m.Peer),
				"names_moved", j.moved)
		}
	case o.kind == shard.KindPurge && res.Status != shard.StatusOK: // the span is no longer frozen
	case o.kind == shard.KindPurge:
		s.activate()
		s.counters.SpansMoved++
		s.counters.NamesMoved += s.span.names
		if current {
			j.moved, j.mostChunks, j.exceededLimit = j.moved+s.span.names, 0, ""
			j.total, j.backoff, j.blockedReason, j.backoffReason = max(j.total, j.moved), 0, "", ""
		}
	case o.kind == shard.KindUnfreeze:
		s.counters.SpansUnfrozen++
		j.spansPerFreeze /= 2
		j.backOff(s.now, j.blockedReason)
	case res.Status == shard.StatusOK: // this and the remaining cases are results of a Freeze
		s.frozeAt = proposed
		if current {
			j.spans = j.spans[j.freezing:]
		}
	case current && res.Status == shard.StatusNoMigration:
		j.req.Stop = true // an earlier leader completed the migration
	case current:
		j.spans = nil // split the names again
		j.backOff(s.now, fmt.Sprintf("shard %d cannot freeze the span: %s", s.shard, rejection(res)))
	}
}
