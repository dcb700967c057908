//go:build system

package sim

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	gwcore "github.com/mortise-lock/mortise/gateway/core"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// script is a unary session that a test drives call by call, without automatic KeepAlives or retries.
type script struct {
	gwcore.Identity
	t     *testing.T
	w     *World
	c     *Client
	via   *gateway
	token string
	// latency and failure are those of the last call.
	latency Time
	failure *lockv1.Failure
}

func openScript(t *testing.T, c *Client, ttl Time) *script {
	t.Helper()
	s := &script{t: t, w: c.w, c: c, via: c.gws[0]}
	s.w.Run(second) // the gateways learn the leaders
	q := &lockv1.OpenSessionRequest{Client: "script", TtlMs: new(uint64(ttl / ms))}
	s.token = invoke[lockv1.OpenSessionResponse](s, q).GetSessionId()
	var err error
	s.Identity, err = s.w.codec.Verify(s.token)
	if err != nil {
		t.Fatalf("OpenSession: %v, %v", s.failure, err)
	}
	return s
}

func invoke[R any](s *script, req proto.Message) (resp *R) {
	s.t.Helper()
	start, done := s.w.now, false
	s.c.unary(s.via, req, 0, func(r any, f *lockv1.Failure) {
		resp, _ = r.(*R)
		s.latency, s.failure, done = s.w.now-start, f, true
	})
	if !s.w.Until(60*second, func() bool { return done }) {
		s.t.Fatalf("no response to %T; %v", req, s.w.problems)
	}
	return resp
}

func (s *script) acquire(name string, wait Time) *lockv1.AcquireResponse {
	q := &lockv1.AcquireRequest{SessionId: s.token, Name: name, WaitMs: new(uint64(wait / ms))}
	return invoke[lockv1.AcquireResponse](s, q)
}

func (s *script) poll(name string, wait Time) *lockv1.AcquireResponse {
	return invoke[lockv1.AcquireResponse](s, &lockv1.AcquireRequest{SessionId: s.token, Name: name,
		WaitMs: new(uint64(wait / ms)), RequestId: fmt.Sprintf("%032x", 1), Poll: true})
}

func (s *script) lock(name string) *lockv1.HoldRef {
	s.t.Helper()
	r := s.acquire(name, 0)
	if !r.GetGranted() {
		s.t.Fatalf("Acquire %s: %v, %v", name, r, s.failure)
	}
	return &lockv1.HoldRef{Name: name, Token: r.Token}
}

func (s *script) release(h *lockv1.HoldRef) {
	s.t.Helper()
	if invoke[lockv1.ReleaseResponse](s, &lockv1.ReleaseRequest{SessionId: s.token, Name: h.Name, Token: h.Token}) ==
		nil {
		s.t.Fatalf("Release %s: %v", h.Name, s.failure)
	}
}

func (s *script) keepAlive(holds ...*lockv1.HoldRef) *lockv1.KeepAliveResponse {
	return invoke[lockv1.KeepAliveResponse](s, &lockv1.KeepAliveRequest{SessionId: s.token, Holds: holds})
}

// renewFor sends KeepAlives with only the session ID for a while, and requires each to renew the given number of holds.
func (s *script) renewFor(d Time, holds int) {
	s.t.Helper()
	for end := s.w.now + d; s.w.now < end; s.w.Run(s.TTL / 4) {
		if r := s.keepAlive(); r == nil || len(r.Holds) != holds {
			s.t.Fatalf("KeepAlive at %v: %v, %v; want %d holds", s.w.now, r, s.failure, holds)
		}
	}
}

func (s *script) close() bool {
	return invoke[lockv1.CloseSessionResponse](s, &lockv1.CloseSessionRequest{SessionId: s.token}) != nil
}

func (s *script) expectHeld(name string, want bool) {
	s.t.Helper()
	r := invoke[lockv1.DescribeResponse](s, &lockv1.DescribeRequest{Name: name})
	if r == nil || (len(r.Holders) > 0) != want {
		s.t.Fatalf("at %v, want held %v: %v, %v", s.w.now, want, r, s.failure)
	}
}

// merge starts migrating all names of one shard to another.
func (w *World) merge(from, to shard.ID) {
	w.faults.proposeWithRetry(0,
		&placementv1.BeginMigrationCommand{Kind: placementv1.MigrationKind_MIGRATION_KIND_MERGE,
			FromShard: uint32(from),
			ToShard:   uint32(to), Actor: "test", Names: placement.ShardByID(w.maps.newest, uint32(from)).Owns})
}

func (w *World) expectMerged(t *testing.T, id shard.ID) {
	t.Helper()
	if len(placement.ShardByID(w.maps.newest, uint32(id)).Owns) > 0 {
		t.Fatalf("shard %d still has names", id)
	}
}

func twoRegions(t *testing.T) *World {
	w := scenario(t, Config{Seed: 400, Regions: 2, Driver: true})
	w.pin(t, "us/", 1)
	w.awaitRehomed(t, 20*second)
	w.Run(3 * second)
	return w
}

func TestUnaryLocalSessionIgnoresOtherRegion(t *testing.T) {
	w := twoRegions(t)
	past := openScript(t, w.AddClientIn(0), 60*second)
	past.release(past.lock("us/past"))
	roundTrip := past.latency
	for _, down := range []bool{false, true} {
		if down {
			w.CutRegion(1, true, true)
		}
		s := openScript(t, past.c, 10*second)
		local := func(call string, limit Time) {
			t.Helper()
			if s.failure != nil || s.latency > limit {
				t.Errorf("region down %v: %s took %v, want at most %v: %v", down, call, s.latency, limit, s.failure)
			}
		}
		local("OpenSession", roundTrip/2)
		tags := map[string]uint64{}
		for i := range 4 {
			tags[s.acquire(fmt.Sprint("eu/", i), 0).GetTag()] = 0
			local("Acquire", roundTrip/2)
		}
		for range 10 {
			w.Run(s.TTL / 4)
			r := invoke[lockv1.KeepAliveResponse](s, &lockv1.KeepAliveRequest{SessionId: s.token, Tags: tags})
			local("KeepAlive", 250*ms)
			if len(r.GetRenewedTags()) != len(tags) {
				t.Fatalf("region down %v: KeepAlive: %v", down, r)
			}
		}
		invoke[lockv1.CloseSessionResponse](s,
			&lockv1.CloseSessionRequest{SessionId: s.token, Tags: slices.Sorted(maps.Keys(tags))})
		local("CloseSession", roundTrip/2)
		for i := range 4 {
			s.expectHeld(fmt.Sprint("eu/", i), false)
		}
	}
}

// A caller that sends only its session ID keeps and frees its local locks while another region is unreachable.
func TestUnarySearchIgnoresOtherRegion(t *testing.T) {
	w := twoRegions(t)
	s := openScript(t, w.AddClientIn(0), 10*second)
	s.lock("eu/kept")
	w.CutRegion(1, true, true)
	s.renewFor(60*second, 1)
	if r := s.keepAlive(); len(r.GetUnreachableShards()) == 0 || s.latency > s.TTL/9 {
		t.Errorf("KeepAlive took %v: %v", s.latency, r)
	}
	if s.close() {
		t.Error("CloseSession succeeded without searching all shards")
	}
	s.expectHeld("eu/kept", false)

	revoked := openScript(t, s.c, 60*second)
	revoked.lock("eu/revoked")
	q := &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", revoked.Session[:]), Reason: "test"}
	if r := invoke[lockv1.RevokeSessionResponse](s, q); r.GetHoldsReleased() != 1 || len(r.UnreachableShards) == 0 {
		t.Errorf("RevokeSession: %v, %v", r, s.failure)
	}
}

func TestUnaryNamedHoldsAndRetriedClose(t *testing.T) {
	w := twoRegions(t)
	s := openScript(t, w.AddClientIn(0), 120*second)
	near, forced, far := s.lock("eu/near"), s.lock("eu/forced"), s.lock("us/far")
	invoke[lockv1.ForceReleaseResponse](s, &lockv1.ForceReleaseRequest{Name: forced.Name, Reason: "test"})
	heal := w.CutRegion(1, true, true)
	if r := s.keepAlive(); len(r.GetHolds()) != 1 || r.Holds[0].Name != near.Name || len(r.UnreachableShards) == 0 {
		t.Errorf("with an unreachable hold: %v, %v", r, s.failure)
	}
	var states []lockv1.HoldState
	for _, h := range s.keepAlive(near, forced, far).GetHolds() {
		states = append(states, h.State)
	}
	if fmt.Sprint(states) != "[HOLD_STATE_HELD HOLD_STATE_LOST HOLD_STATE_UNKNOWN]" {
		t.Errorf("states: %v", states)
	}
	w.Run(30 * second) // the streams to the region time out, or they would deliver the close after the partition
	if s.close() {
		t.Error("CloseSession succeeded without reaching a hold")
	}
	s.expectHeld(near.Name, false)
	s.via.crash(true)
	heal()
	s.via.p.boot()
	s.via.start()
	w.Run(5 * second)
	s.expectHeld(far.Name, true)
	if !s.close() {
		t.Errorf("retried CloseSession: %v", s.failure)
	}
	s.expectHeld(far.Name, false)
}

// A search finds a hold that has migrated, also after the source has dropped the registration and the redirect.
func TestUnarySearchFollowsMerge(t *testing.T) {
	w := scenario(t, Config{Seed: 310, Shards: 3, Gateways: 2, Driver: true})
	s := openScript(t, w.AddClient(), 10*second)
	h := s.lock(w.NameIn(1, 0))
	w.merge(1, 2)
	s.via = w.gws[1]
	s.renewFor(30*second, 1)
	w.expectMerged(t, 1)
	s.renewFor(w.cfg.ShardLimits.Retention.Idle+60*second, 1)
	s.expectHeld(h.Name, true)
	s.close()
	s.expectHeld(h.Name, false)
}

// An expiry ends a session only for request IDs, and only in its shard. A revocation ends it everywhere.
func TestUnarySessionEndsPerShard(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Shards: 3})
	s := openScript(t, w.AddClient(), 10*second)
	numbered := func(id shard.ID, seq uint64) string {
		invoke[lockv1.AcquireResponse](s, &lockv1.AcquireRequest{SessionId: s.token, Name: w.NameIn(id, 1), Seq: seq})
		return reason.Of(s.failure)
	}
	expect := func(what, got, want string) {
		t.Helper()
		if got != want {
			t.Errorf("%s: got reason %q, want %q", what, got, want)
		}
	}
	expect("first acquire", numbered(1, 5), "")
	w.Run(11 * second)
	invoke[lockv1.ReleaseResponse](s,
		&lockv1.ReleaseRequest{SessionId: s.token, Name: w.NameIn(1, 1), Token: 1, Seq: 5})
	expect("release of the expired hold", reason.Of(s.failure), reason.TokenNotCurrent)
	s.acquire(w.NameIn(1, 0), 0)
	expect("request ID after the expiry", reason.Of(s.failure), reason.SessionEnded)
	s.lock(w.NameIn(2, 0))
	expect("copy of the expired acquire", numbered(1, 5), reason.StaleRequest)
	expect("higher seq", numbered(1, 6), "")
	q := &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", s.Session[:]), Reason: "test"}
	invoke[lockv1.RevokeSessionResponse](s, q)
	expect("unused shard after a revocation", numbered(3, 7), reason.SessionEnded)
}

func TestUnaryWaitRenewsOnlyWithoutHolds(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Shards: 2})
	holder := w.Lock(w.AddClient().Open(10*second), exclusive("busy", 0), 5*second)
	other := w.neighbour("busy")
	frozen := openScript(t, w.AddClient(), 2*second)
	frozen.lock(other)
	if r := frozen.acquire("busy", 30*second); r != nil || frozen.latency > 3*second {
		t.Errorf("a holder without KeepAlives waited %v: %v", frozen.latency, r)
	}
	w.Run(100 * ms)
	frozen.expectHeld(other, false)

	s := openScript(t, frozen.c, 2*second)
	w.after(25*second, holder.Release)
	if r := s.acquire("busy", 30*second); Time(r.GetLeaseForMs())*ms < s.latency+second {
		t.Errorf("after waiting %v: %v, %v", s.latency, r, s.failure)
	}
}

func TestUnaryPollKeepsItsPosition(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Shards: 2, Gateways: 2, Driver: true})
	name := w.NameIn(1, 0)
	holder := w.Lock(w.AddClient().Open(10*second), exclusive(name, 0), 5*second)
	s := openScript(t, w.AddClient(), 10*second)
	s.poll(name, 0)
	behind := w.AddClient().Open(10 * second).Acquire(exclusive(name, Wait))
	w.merge(1, 2)
	for i := range 4 {
		s.via = w.gws[i%2]
		if r := s.poll(name, Time(i)*10*second); !r.GetQueued() {
			t.Fatalf("poll %d: %v, %v", i, r, s.failure)
		}
		w.Run(2 * second)
	}
	w.expectMerged(t, 1)
	w.after(second, holder.Release)
	if r := s.poll(name, 5*second); !r.GetGranted() {
		t.Fatalf("last poll: %v, %v", r, s.failure)
	}
	s.renewFor(30*second, 1)
	if behind.State == Held {
		t.Error("a collected grant timed out")
	}
}

func TestUnaryAbandonedPollEnds(t *testing.T) {
	for _, granted := range []bool{false, true} {
		w := scenario(t, Config{Seed: 1, Shards: 2, Driver: true})
		name := w.NameIn(1, 0)
		holder := w.Lock(w.AddClient().Open(10*second), exclusive(name, 0), 5*second)
		s := openScript(t, w.AddClient(), 20*second)
		s.poll(name, 0)
		if granted {
			holder.Release()
		}
		w.merge(1, 2)
		s.renewFor(15*second, 0)
		w.expectMerged(t, 1)
		s.expectHeld(name, true)
		s.renewFor(10*second, 0)
		s.expectHeld(name, !granted)
		if r := s.poll(name, 0); r == nil || r.Granted || r.Queued {
			t.Errorf("granted %v: late poll: %v, %v", granted, r, s.failure)
		}
	}
}

func TestUnaryAcquireOutlastsShortTTL(t *testing.T) {
	w := twoRegions(t)
	s := openScript(t, w.AddClientIn(0), second)
	w.after(1200*ms, w.CutRegion(1, true, true))
	if r := s.acquire("us/slow", 10*second); !r.GetGranted() {
		t.Errorf("after %v: %v, %v", s.latency, r, s.failure)
	}
}
