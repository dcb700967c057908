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
	// maxListedLocks and maxListedRegistrations bound the size of one page.
	maxListedLocks, maxListedRegistrations = 1000, 10_000
	// maxLists bounds the concurrent List requests per shard. Further ones are rejected.
	maxLists = 16
	// scanPerStep is the number of lock records that a scan visits per step, which takes at most about 1 ms.
	scanPerStep = 8192
)

// lister serves List requests in FIFO order, spreading each scan over several steps.
type lister struct {
	owners
	active []listing
}

// listing is a List in progress. Its read index has applied, and later entries may apply during the scan.
type listing struct {
	stream     StreamID
	id         uint64
	cursor     *shard.Listing
	prefix     string
	generation uint64 // of the shard when the scan started
}

// pageSize returns v capped at limit, or limit if v is 0.
func pageSize(v uint32, limit int) int {
	if v == 0 || v > uint32(limit) {
		return limit
	}
	return int(v)
}

func (ls *lister) start(s StreamID, id uint64, q *nodev1.List) {
	if len(ls.active) >= maxLists {
		ls.r.rejectOverloaded(s, id, "lists", maxLists)
		return
	}
	x := listing{
		s, id, shard.NewListing(q.Prefix, q.After, pageSize(q.Max, maxListedLocks)), q.Prefix, ls.r.m.Generation(),
	}
	x.cursor.WithWaiters = q.WithWaiters
	if ls.checkOwnership(&x) {
		ls.active = append(ls.active, x)
		ls.r.Wake()
	}
}

// checkOwnership rejects the list and returns false if names under its prefix are frozen or have migrated
// since it started.
func (ls *lister) checkOwnership(x *listing) bool {
	ok, _ := ls.r.m.Listable(x.prefix, x.generation)
	if !ok {
		ls.l.source.job.listRejectedAt = ls.w.now
		ls.r.rejectResult(&op{stream: x.stream, id: x.id}, &shard.Result{Status: shard.StatusFrozen})
	}
	return ok
}

// scan advances the oldest List request by scanPerStep lock records.
func (ls *lister) scan() {
	if len(ls.active) > 0 && ls.r.m.ScanListing(ls.active[0].cursor, scanPerStep) && ls.finish(&ls.active[0]) {
		ls.active = slices.Delete(ls.active, 0, 1)
	}
	if len(ls.active) > 0 {
		ls.r.yield()
	}
}

// finish responds to a list whose scan is complete. If the page is empty but more names follow, it starts a
// scan for the next page instead and returns false.
func (ls *lister) finish(x *listing) bool {
	if !ls.checkOwnership(x) {
		return true
	}
	locks, last, more := ls.r.m.ListingPage(x.cursor)
	res := &nodev1.ListResult{More: more, Owns: placement.EncodeSelectors(ls.r.m.Selectors())}
	for i := range locks {
		// Skip locks whose lock-delay has elapsed since the last entry.
		if d := ls.l.describe(locks[i]); len(d.Holders) > 0 || d.Waiters > 0 || d.DelayedMs > 0 {
			res.Locks = append(res.Locks, d)
		}
	}
	if more && len(res.Locks) == 0 { // the client needs a last name to continue from
		x.cursor = x.cursor.After(last)
		return false
	}
	ls.w.respond(x.stream, &nodev1.Response{Id: x.id, Result: &nodev1.Response_List{List: res}})
	return true
}

// failAll rejects all lists on step-down.
func (ls *lister) failAll() {
	for _, x := range ls.active {
		ls.r.rejectNotLeader(x.stream, x.id)
	}
}

// listRegistrations returns one page of matching registrations, in the order in which gateways merge them, so that a
// session on the merged page is reported by every shard where it is registered. It buffers at most two pages.
func listRegistrations(
	all iter.Seq[shard.RegistrationView], q *nodev1.ListRegistrations,
) *nodev1.ListRegistrationsResult {
	limit := pageSize(q.Max, maxListedRegistrations)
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
