package worker

import (
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// This file builds the results for the tags of a KeepAlive. See docs/internals/sessions.md.

const (
	// maxAffected bounds the seqs in the result for a changed tag. It exceeds the locks of a migration's span.
	maxAffected = 8192
	// maxOrphans is about the most acquires that one result lists as possible orphans.
	maxOrphans = 1024
	// maxMismatch is how long a checksum may stay wrong, by varying amounts, before the acquires are listed.
	maxMismatch = time.Minute
	// visitBytes is the charge to the budget of ack details for visiting one hold, wait or epoch.
	visitBytes = 8
)

// mismatch describes the consecutive renewals of a registration whose checksums were wrong.
type mismatch struct {
	difference uint64 // of the latest, or 0 if it caused a listing
	since      Time   // of the first, or of the latest listing
	listings   uint64
}

func (x *renewal) addTagResult(r *nodev1.TagResult) {
	reply := x.response()
	reply.Tags = append(reply.Tags, r)
}

// acknowledgeTag reports a tag whose registration v has been renewed (T5).
func (ls *lessor) acknowledgeTag(x *renewal, entry int, v *shard.RegistrationView) {
	tag := x.req.Tags[entry]
	if tag.Epoch != v.Epoch {
		ls.reportChange(x, entry, v)
		return
	}
	x.markUnchanged(entry)
	if tag.Checksum == v.Checksum || x.req.ChecksumBelow == 0 {
		delete(ls.mismatches, v.Registration)
		return
	}
	budget := ls.renewals.ackBudget()
	if !budget.Take(x.req.Account, min(int64(visitBytes*(v.Holds+v.Waits)), budget.Capacity/2)) {
		return
	}
	if orphans := ls.findOrphans(v, tag.Checksum, x.req.ChecksumBelow); len(orphans) > 0 {
		result := &nodev1.TagResult{Entry: uint32(entry), Epoch: v.Epoch, Orphans: orphans}
		budget.Charge(x.req.Account, int64(proto.Size(result)))
		x.addTagResult(result)
	}
}

// reportChange reports a tag whose epoch is not current (T6). If the account has used its share of this tick, all
// acquires count as affected, and the client's hold checks take turns with other reads.
func (ls *lessor) reportChange(x *renewal, entry int, v *shard.RegistrationView) {
	result, budget := &nodev1.TagResult{Entry: uint32(entry)}, ls.renewals.ackBudget()
	x.addTagResult(result)
	if !budget.Take(x.req.Account, 1) {
		return
	}
	affected, ok := ls.m.AffectedSince(v.Registration, x.req.Tags[entry].Epoch, maxAffected)
	visited := maxAffected // at most, if the search failed
	if ok {
		result.Epoch, result.Affected = v.Epoch, affected
		visited = max(len(affected), int(v.Epoch-x.req.Tags[entry].Epoch))
	}
	budget.Charge(x.req.Account, int64(visitBytes*visited))
}

// findOrphans compares a client's checksum of the seqs below a bound with the registration's. Calls in flight cause
// differences that vary from one renewal to the next, so it lists acquires only for a difference that persists.
func (ls *lessor) findOrphans(v *shard.RegistrationView, checksum, below uint64) (orphans []*lockv1.Orphan) {
	difference := ls.m.ChecksumBelow(v.Registration, below) - checksum
	if difference == 0 {
		delete(ls.mismatches, v.Registration)
		return nil
	}
	last, known := ls.mismatches[v.Registration]
	if !known {
		last.since = ls.now
	}
	if difference != last.difference && ls.now-last.since < maxMismatch {
		last.difference = difference
		ls.mismatches[v.Registration] = last
		return nil
	}
	ls.mismatches[v.Registration] = mismatch{since: ls.now, listings: last.listings + 1}
	// A large registration is listed in turns. A single orphan equals the difference, and need not wait for its turn.
	turns := uint64(1 + (v.Holds+v.Waits)/maxOrphans)
	ls.m.EachSeqBelow(v.Registration, below, func(seq uint64, name []byte) {
		inTurn := shard.HashName(string(name))%turns == last.listings%turns
		if seq == difference || inTurn && len(orphans) < 2*maxOrphans {
			orphans = append(orphans, &lockv1.Orphan{Name: string(name), Seq: seq})
		}
	})
	return orphans
}
