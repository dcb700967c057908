package httpclient

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

const (
	ttl     = 9 * time.Second
	fullMS  = 9000
	usable  = 8705 * time.Millisecond // of a full lease
	regular = ttl / 3
)

func hold(t *testing.T, l *leases, tag string, now time.Duration) *acquire {
	t.Helper()
	a := l.begin(fmt.Sprint("lock-", l.lastSeq+1))
	if !l.answer(a, &response{Granted: true, Token: 100 + a.seq, LeaseForMS: fullMS, Tag: tag}, now, now) {
		t.Fatalf("a full lease is stale")
	}
	return a
}

// nextRenewal returns the KeepAlive that is due. A regular one takes precedence over a repeat.
func nextRenewal(l *leases, now time.Duration) *renewal {
	repeat := l.repeat(now, 0)
	return cmp.Or(l.renew(now), repeat)
}

// wantRenewal checks the JSON of the KeepAlive that is due.
func wantRenewal(t *testing.T, l *leases, now time.Duration, tags map[string]uint64, named ...*acquire) *renewal {
	t.Helper()
	r := nextRenewal(l, now)
	if r == nil {
		t.Fatalf("no renewal at %v", now)
	}
	var got struct {
		Tags  map[string]uint64
		Holds []holdRef
	}
	if err := json.Unmarshal(r.encode(), &got); err != nil {
		t.Fatal(err)
	}
	ok := maps.Equal(got.Tags, tags) && len(got.Holds) == len(named)
	for _, a := range named {
		ok = ok && slices.Contains(got.Holds, holdRef{a.name, a.token})
	}
	if !ok {
		t.Fatalf("at %v: got %s, want the tags %v and %d holds", now, r.encode(), tags, len(named))
	}
	return r
}

func wantNoRenewal(t *testing.T, l *leases, now time.Duration) {
	t.Helper()
	if r := nextRenewal(l, now); r != nil {
		t.Fatalf("at %v: got %s, want no renewal", now, r.encode())
	}
}

func renewedTags(tags ...string) *response { return &response{LeaseForMS: fullMS, RenewedTags: tags} }

func wantDeadline(t *testing.T, a *acquire, want time.Duration) {
	t.Helper()
	if a.ended != nil || a.deadline() != want {
		t.Errorf("%s: got the deadline %v and the error %v, want %v", a.name, a.deadline(), a.ended, want)
	}
}

func TestRenewalExtendsOnlyItsTagsFromTheSend(t *testing.T) {
	l := newLeases("s", ttl, regular)
	a, b := hold(t, l, `"a`, 0), hold(t, l, "b", 0)
	wantNoRenewal(t, l, regular-1)
	r := wantRenewal(t, l, regular, map[string]uint64{`"a`: 0, "b": 0})
	if !l.renewed(r, renewedTags(`"a`), regular+ttl/20) {
		t.Error("the gateway of the first result is not preferred")
	}
	wantDeadline(t, a, regular+usable)
	wantDeadline(t, b, usable)

	wantNoRenewal(t, l, regular+ttl/9-1)
	r = wantRenewal(t, l, regular+ttl/9, map[string]uint64{"b": 0})
	if l.renewed(r, renewedTags("b"), r.sent) {
		t.Error("a gateway that has renewed only the late tags is preferred")
	}
	wantDeadline(t, b, r.sent+usable)
	wantNoRenewal(t, l, 2*regular-1)
}

func TestLossIsFinal(t *testing.T) {
	for name, late := range map[string]*response{
		"renewed": renewedTags("a"),
		"changed": {LeaseForMS: fullMS, ChangedTags: []changedTag{{Tag: "a", NextTag: "b"}}},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLeases("s", ttl, regular)
			old, young := hold(t, l, "a", 0), hold(t, l, "a", time.Second)
			r := l.renew(regular)
			l.renewed(r, late, usable)
			if err := l.check(old, usable); !errors.Is(err, mortise.ErrNotHeld) {
				t.Errorf("got %v after a late renewal, want a loss", err)
			}
			wantDeadline(t, young, regular+usable)
			if !slices.Equal(l.unreleased, []*acquire{old}) {
				t.Errorf("got %v to release, want the lost hold", l.unreleased)
			}
		})
	}
}

func TestAffectedHoldsAreNamed(t *testing.T) {
	l := newLeases("s", ttl, regular)
	kept, moved, forced, other := hold(t, l, "a", 0), hold(t, l, "a", 0), hold(t, l, "a", 0), hold(t, l, "b", 0)
	gone, tooLate := hold(t, l, "c", 0), hold(t, l, "c", 0)
	wait := l.begin("wait")
	l.answer(wait, &response{Queued: true, Tag: "c"}, 0, 0)
	resp := renewedTags("b")
	resp.ChangedTags = []changedTag{
		{Tag: "a", NextTag: "a2", Affected: []uint64{moved.seq, forced.seq, other.seq}}, {Tag: "c"},
	}
	l.renewed(l.renew(regular), resp, regular)
	wantDeadline(t, kept, regular+usable)
	wantDeadline(t, other, regular+usable)
	wantDeadline(t, moved, usable)

	answer := func(r *renewal, states map[*acquire]string, now time.Duration) {
		resp := &response{LeaseForMS: fullMS}
		for _, a := range r.named {
			resp.Holds = append(resp.Holds, holdStatus{State: states[a], Tag: "d", Reason: "forced"})
		}
		l.renewed(r, resp, now)
	}
	r := wantRenewal(t, l, regular+1, nil, moved, forced, gone, tooLate)
	answer(r, map[*acquire]string{moved: "held", forced: "lost", gone: "unknown", tooLate: "unknown"}, r.sent)
	wantDeadline(t, moved, r.sent+usable)
	wantDeadline(t, gone, usable)
	err := l.check(forced, r.sent)
	if lost, ok := errors.AsType[*mortise.LostError](err); !ok || lost.Reason != mortise.LostForced {
		t.Errorf("got %v, want a forced loss", err)
	}

	wantNoRenewal(t, l, r.sent)
	r = wantRenewal(t, l, regular+ttl/9, nil, gone, tooLate)
	answer(r, map[*acquire]string{gone: "lost", tooLate: "unknown"}, r.sent)
	r = wantRenewal(t, l, 2*regular, map[string]uint64{"a2": kept.seq, "b": other.seq, "d": moved.seq}, tooLate)
	answer(r, map[*acquire]string{tooLate: "held"}, usable)
	if l.check(tooLate, usable) == nil {
		t.Error("a response after the deadline has revived a named hold")
	}
}

func TestNamingIsBatched(t *testing.T) {
	l := newLeases("s", ttl, regular)
	for range maxNames + 1 {
		hold(t, l, "a", 0)
	}
	l.renewed(l.renew(regular), &response{ChangedTags: []changedTag{{Tag: "a"}}}, regular)
	for _, want := range []int{maxNames, 1} {
		r := l.renew(regular)
		if r == nil || len(r.Holds) != want {
			t.Fatalf("want a renewal that names %d holds at once", want)
		}
		l.renewed(r, &response{Holds: slices.Repeat([]holdStatus{{State: "held", Tag: "b"}}, want)}, regular)
	}
}

func TestWatermarkAndSums(t *testing.T) {
	l := newLeases("s", ttl, regular)
	hold(t, l, "a", 0)
	hold(t, l, "a", 0)
	unanswered, waiting := l.begin("x"), l.begin("y")
	l.answer(waiting, &response{Queued: true, Tag: "a"}, 0, 0)
	if got := l.firstIncomplete(); got != unanswered.seq {
		t.Errorf("the watermark is %d, want %d", got, unanswered.seq)
	}
	l.renewed(wantRenewal(t, l, regular, map[string]uint64{"a": 0}), renewedTags("a"), regular)
	l.abandon(unanswered, errClosed)
	if r := wantRenewal(t, l, 2*regular, map[string]uint64{"a": 1 + 2}); r.ChecksumBelow != 3 {
		t.Errorf("checksum_below is %d, want the previous watermark", r.ChecksumBelow)
	}
	r := wantRenewal(t, l, 3*regular, map[string]uint64{"a": 1 + 2 + 4})
	if r.ChecksumBelow != 5 {
		t.Errorf("checksum_below is %d, want it past the queued and the abandoned acquire", r.ChecksumBelow)
	}
}

func TestOnlyUnknownOrphansAreCancelled(t *testing.T) {
	l := newLeases("s", ttl, regular)
	held, releasing, released := hold(t, l, "a", 0), hold(t, l, "a", 0), hold(t, l, "a", 0)
	unanswered := l.begin("x")
	l.end(releasing, mortise.ErrReleased)
	l.end(released, mortise.ErrReleased)
	l.forget(released)
	resp := renewedTags("a")
	for _, a := range []*acquire{held, releasing, released, released, unanswered} {
		resp.Orphans = append(resp.Orphans, orphan{a.name, a.seq})
	}
	l.renewed(l.renew(regular), resp, regular)
	if u := l.unreleased; len(u) != 1 || u[0].seq != released.seq || u[0].name != released.name || u[0].token != 0 {
		t.Errorf("got %v, want one Cancel of %s", u, released.name)
	}
}

func TestTagOfShortHoldIsRenewedOnce(t *testing.T) {
	l := newLeases("s", ttl, regular)
	a := hold(t, l, "a", 0)
	l.end(a, mortise.ErrReleased)
	l.renewed(wantRenewal(t, l, regular, map[string]uint64{"a": 0}), renewedTags("a"), regular)
	wantNoRenewal(t, l, 2*regular)
}

func TestShortLeaseAdvancesTheRenewal(t *testing.T) {
	const now = 2 * time.Second
	for leaseForMS, wantHeld := range map[int64]bool{5000: true, 3000: false} {
		l := newLeases("s", ttl, regular)
		if l.answer(l.begin("x"), &response{Granted: true, LeaseForMS: leaseForMS, Tag: "a"}, now, now) != wantHeld {
			t.Errorf("a lease of %d ms: want held = %v", leaseForMS, wantHeld)
		}
		wantRenewal(t, l, now, map[string]uint64{"a": 0})
	}
}

func TestDenialRemainsTheCause(t *testing.T) {
	l := newLeases("s", ttl, regular)
	a := hold(t, l, "a", 0)
	l.failed(&rejection{Message: "bad token", status: http.StatusUnauthorized})
	l.failed(errors.New("connection refused"))
	if err := l.check(a, usable); err == nil || !strings.Contains(err.Error(), "bad token") {
		t.Errorf("got %v, want the denial", err)
	}
}

func TestCloseNeverSearches(t *testing.T) {
	l := newLeases("s", ttl, regular)
	if r := l.close(); r != nil {
		t.Errorf("got %+v for an unused session", r)
	}
	l.begin("unanswered")
	a := hold(t, l, "a", 0)
	r := l.close()
	if !slices.Equal(r.Tags, []string{"a"}) || !slices.Equal(r.Names, []string{a.name, "unanswered"}) {
		t.Errorf("got %+v, want the tag, the latest name and the unanswered one", r)
	}
	if l.check(a, 0) == nil {
		t.Error("a hold is valid after the close")
	}
}
