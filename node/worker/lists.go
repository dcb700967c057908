package worker

import (
	"bytes"
	"cmp"
	"iter"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/placement"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// maxList bounds the locks of one answer.
	maxList = 1000
	// maxLists bounds the lists that one shard makes at a time; more are rejected.
	maxLists = 16
	// scanPerStep is how many records of locks one step looks at for a list: a
	// millisecond or less, so that lists hold up nobody.
	scanPerStep = 8192
)

// listing is a List under way. Its read index has applied, so it may go on
// while the state changes.
type listing struct {
	stream StreamID
	id     uint64
	l      *shard.Listing
	prefix string
	since  uint64 // the shard's generation when it began
}

func (r *replica) beginList(s StreamID, id uint64, q *nodev1.List) {
	if len(r.lists) >= maxLists {
		r.overloaded(s, id, "lists", maxLists)
		return
	}
	x := listing{s, id, shard.NewListing(q.Prefix, q.After, clampMax(q.Max, maxList)), q.Prefix, r.m.Generation()}
	if r.whole(&x) {
		r.lists = append(r.lists, x)
		r.w.mark(r)
	}
}

// whole reports whether none of the names concerned is on its way, or came or went
// since the list began. If not, the list has been rejected: it must begin anew.
func (r *replica) whole(x *listing) bool {
	ok, _ := r.m.Listable(x.prefix, x.since)
	if !ok {
		r.source.brokeList = r.w.now
		r.w.respond(x.stream, r.failed(&op{id: x.id}, &shard.Result{Status: shard.StatusFrozen}))
	}
	return ok
}

// scan goes on with the oldest list, and comes back in the next step.
func (r *replica) scan() {
	if len(r.lists) == 0 {
		return
	}
	if x := &r.lists[0]; r.m.Scan(x.l, scanPerStep) && r.listed(x) {
		r.lists[0] = listing{}
		r.lists = r.lists[1:]
	}
	if len(r.lists) > 0 {
		r.w.scanning = append(r.w.scanning, r)
	}
}

// listed answers a list that has seen all names; false if it goes on, behind a page
// that came out empty.
func (r *replica) listed(x *listing) bool {
	if !r.whole(x) {
		return true
	}
	locks, last, more := r.m.Listed(x.l)
	res := &nodev1.ListResult{More: more, Owns: placement.EncodeSelectors(r.m.Selectors())}
	for i := range locks {
		// Up to now a lock-delay may have passed that the state still has.
		if d := r.describe(locks[i]); len(d.Holders) > 0 || d.Waiters > 0 || d.DelayedMs > 0 {
			res.Locks = append(res.Locks, d)
		}
	}
	if more && len(res.Locks) == 0 { // an empty page has no name to go on from
		x.l = x.l.After(last)
		return false
	}
	r.w.respond(x.stream, &nodev1.Response{Id: x.id, Result: &nodev1.Response_List{List: res}})
	return true
}

// failLists: the leader's office ended.
func (r *replica) failLists() {
	for _, x := range r.lists {
		r.notLeader(x.stream, x.id)
	}
	r.lists = nil
}

// listRegistrations returns the first matches in the order in which gateways merge them, so that a session on the
// merged page is reported by every shard where it is registered. It buffers at most two pages.
func listRegistrations(
	all iter.Seq[shard.RegistrationView], q *nodev1.ListRegistrations,
) *nodev1.ListRegistrationsResult {
	limit := clampMax(q.Max, maxRegistrations)
	compare := func(a, b shard.RegistrationView) int {
		return cmp.Or(strings.Compare(a.Client, b.Client), bytes.Compare(a.Session[:], b.Session[:]))
	}
	res := &nodev1.ListRegistrationsResult{}
	var page []shard.RegistrationView
	trim := func() {
		if slices.SortFunc(page, compare); len(page) > limit {
			page, res.More = page[:limit], true
		}
	}
	for v := range all {
		if !strings.HasPrefix(v.Client, q.ClientPrefix) || res.More && compare(v, page[limit-1]) > 0 {
			continue
		}
		if page = append(page, v); len(page) == 2*limit {
			trim()
		}
	}
	trim()
	for _, v := range page {
		res.Registrations = append(res.Registrations, &nodev1.RegistrationInfo{
			SessionId: bytes.Clone(v.Session[:]), Client: v.Client, TtlMs: uint64(v.TTL / ms),
			Registration: uint64(v.Registration), Holds: uint64(v.Holds), Waits: uint64(v.Waits),
		})
	}
	return res
}
