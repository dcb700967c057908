package worker

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/shard"
)

// importTimeout, plus an allowance for the RTT, is how long an import may make no progress before the source aborts it.
// A total limit would keep a large lock from ever moving. The destination's StagedBytes bounds the number of chunks.
const importTimeout = time.Second

// frozenSpan tracks a span from its freeze to its activation.
type frozenSpan struct {
	migration uint64 // 0 if no span is frozen
	number    uint32
	to        shard.ID
	names     uint64

	trackedAt Time // when this leader first saw the span
	frozenAt  Time // when the Freeze was proposed; trackedAt if by another leader
	sentAt    Time // when the first chunk was sent

	// progressedAt is when mostChunks last rose, or trackedAt. A restarted export makes no progress until it has passed
	// the earlier ones.
	progressedAt Time
	mostChunks   uint32

	export      *shard.Export
	exported    bool // the last chunk was sent
	ackedChunks uint32
	aborting    bool            // a Reject was sent
	outcome     shard.SpanState // the destination's decision, or SpanPurged during the activation

	sessions map[shard.SessionID]shard.Registration // with holds or waits in the span; set for the purge
}

func (f *frozenSpan) exporting() bool {
	return f.migration != 0 && f.outcome == shard.SpanUnknown && !f.aborting
}

func (f *frozenSpan) closeExport() {
	if f.export != nil {
		f.export.Close()
		f.export = nil
	}
}

// advanceSpan purges or unfreezes a span once the destination has imported or rejected it (W16). Until then it handles
// retries, the timeout and a cancellation.
func (s *migrationSource) advanceSpan(frozen *shard.FrozenSpan) {
	f, now := &s.span, s.now
	if f.migration != frozen.Migration || f.number != frozen.Span {
		f.closeExport()
		*f = frozenSpan{migration: frozen.Migration, number: frozen.Span, to: frozen.Peer, names: uint64(frozen.Names),
			trackedAt: now, progressedAt: now, frozenAt: cmp.Or(s.frozeAt, now)}
		s.frozeAt, s.call, s.job.blockedReason = 0, nil, ""
	}
	m := &shard.Migration{ID: f.migration, CompletedBelow: f.migration, Span: f.number, Peer: f.to}
	switch {
	case f.outcome == shard.SpanImported:
		f.sessions = s.m.SpanSessions(f.migration, f.number)
		s.enqueue(shard.KindPurge, m)
	case f.outcome == shard.SpanRejected:
		s.enqueue(shard.KindUnfreeze, m)
	case !f.aborting && s.job.is(f.migration) && s.job.req.Stop:
		s.abortImport("the migration was canceled")
	case !f.aborting && now-f.progressedAt >= s.job.timeout(importTimeout):
		s.abortImport(cmp.Or(s.job.blockedReason,
			fmt.Sprintf("the import into shard %d timed out; that shard or the link to it is too slow", f.to)))
	case s.call != nil:
		s.maybeSend()
	}
}

// exportChunk continues the export and sends the next chunk if it is complete.
func (s *migrationSource) exportChunk() {
	f := &s.span
	if f.export == nil {
		f.export = s.m.Export(f.migration, f.number)
	}
	cmd, done := f.export.Next(scanPerStep)
	if cmd == nil || cmd.Migration.Chunk <= f.ackedChunks {
		return
	}
	f.exported = done
	if done {
		f.closeExport()
	}
	f.sentAt = cmp.Or(f.sentAt, s.now)
	cmd.Migration.Generation, cmd.Migration.CompletedBelow = s.destGeneration, f.migration
	s.startCall(f.to, shard.KindImport, cmd.Migration)
}

// abortImport sends a Reject to the destination. The span stays frozen until the response, because the import
// may already have committed.
func (s *migrationSource) abortImport(reason string) {
	f := &s.span
	f.closeExport()
	f.aborting, s.job.blockedReason = true, reason
	s.startCall(f.to, shard.KindRejectSpan, &shard.Migration{
		ID: f.migration, CompletedBelow: f.migration, Span: f.number, Peer: s.shard, Generation: s.destGeneration,
	})
}

// handleSpanResult handles the destination's response to an Import or a Reject.
func (s *migrationSource) handleSpanResult(c *stepCall, res *shard.Result) {
	switch f, m := &s.span, res.Migration; {
	case m.SpanState == shard.SpanImported:
		f.closeExport()
		f.outcome = m.SpanState
		s.job.adjustSpansPerFreeze(s.now - f.sentAt)
	case m.SpanState == shard.SpanRejected:
		f.closeExport()
		f.outcome = m.SpanState
	case c.kind == shard.KindRejectSpan:
		s.call = c // retry until the destination decides
		s.job.blockedReason = fmt.Sprintf("shard %d has neither imported nor rejected the span: %s",
			c.to, rejection(res))
	case res.Status == shard.StatusOK && m.ExportIndex == c.migration.ExportIndex && !f.exported:
		f.ackedChunks = m.Chunks
		if m.Chunks > f.mostChunks {
			f.mostChunks, f.progressedAt = m.Chunks, s.now
			s.job.mostChunks = max(s.job.mostChunks, m.Chunks)
		}
	case res.Status == shard.StatusOK || res.Status == shard.StatusNoEffect:
		// The destination lacks earlier chunks. Restart the export.
		f.closeExport()
		f.exported, f.ackedChunks = false, 0
	default:
		if res.Status == shard.StatusLimitExceeded {
			s.job.exceededLimit = fmt.Sprintf("%s of %d", res.LimitName, res.LimitValue)
		}
		s.abortImport(fmt.Sprintf("shard %d cannot import the span: %s", c.to, rejection(res)))
	}
}

// activate sends the Activate of the span whose Purge has just applied. Later renewals do not cover the span, so the
// lease times are final (W15). A registration that has ended has no time left.
func (s *migrationSource) activate() {
	f := &s.span
	var leases []shard.SpanLease
	for session, reg := range f.sessions {
		left := s.leases.remaining(reg, s.now)
		leases = append(leases, shard.SpanLease{Session: session, Remaining: left})
	}
	// Keep the shortest leases, since an omitted session gets a full TTL.
	slices.SortFunc(leases, func(a, b shard.SpanLease) int {
		return cmp.Or(cmp.Compare(a.Remaining, b.Remaining), bytes.Compare(a.Session[:], b.Session[:]))
	})
	f.outcome = shard.SpanPurged
	s.startCall(f.to, shard.KindActivate, &shard.Migration{
		ID: f.migration, CompletedBelow: f.migration, Span: f.number, Peer: s.shard, Generation: s.destGeneration,
		Leases: leases[:min(len(leases), shard.MaxSpanLeases)],
	})
}

// resume repeats the Activate of a span that an earlier leader purged, because the log does not record the response.
func (s *migrationSource) resume() {
	for _, v := range s.m.Migrations() {
		if n := len(v.Spans); n > 0 && v.Spans[n-1] == shard.SpanPurged {
			s.span = frozenSpan{migration: v.ID, number: uint32(n), to: v.Peer}
			s.activate()
		}
	}
}

// finishSpan handles the destination's response to an Activate.
func (s *migrationSource) finishSpan() {
	if at, c := s.span.frozenAt, &s.counters; at != 0 {
		c.FreezeTimeSum += uint64(s.now - at)
		c.FreezeTimeMax = max(c.FreezeTimeMax, uint64(s.now-at))
	}
	s.span, s.job.blockedReason = frozenSpan{}, ""
}

// rejection describes why a shard rejected a migration command.
func rejection(res *shard.Result) string {
	switch res.Status {
	case shard.StatusLimitExceeded:
		return fmt.Sprintf("it has reached its limit %s of %d", res.LimitName, res.LimitValue)
	case shard.StatusNoMigration:
		return "the migration is not active there"
	case shard.StatusNotOwner:
		return "it does not own the names"
	case shard.StatusOverlap:
		return "it already owns some of the names"
	case shard.StatusFrozen:
		return "some of the names are already frozen"
	}
	return fmt.Sprintf("unexpected status %d", res.Status)
}
