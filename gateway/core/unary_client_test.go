package core

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// newCluster returns a booted cluster with migrations, in which shard i has one replica, on node i.
func newCluster(shards int) (*sim, *migrator) {
	w := newSim(1, shards, shards)
	for i := range uint64(shards) {
		w.m.Shards[i+1].Replicas = []*placementv1.Replica{{Id: i + 1, Node: i + 1}}
	}
	mv := w.enableMigrations()
	mv.ttl = lockv1.DefaultTTL
	w.boot()
	return w, mv
}

// move migrates a lock without telling the gateway.
func (m *migrator) move(name string, to uint32) {
	m.freeze([]string{name}, m.w.shards[to-1])
	m.finish()
}

// removeLastShard gives the gateway a map from which the shard with the highest ID has been removed.
func (w *sim) removeLastShard() {
	m, n := proto.CloneOf(w.m), len(w.shards)
	m.Generation, m.Shards, m.NextShardId = m.Generation+1, m.Shards[:n], uint32(n+1)
	w.step(Input{Kind: MapUpdate, Map: m, Router: hashRouter(n - 1)})
}

// A unaryID identifies a unary request. The ID of its stream is higher by unaryStreams.
type unaryID uint64

const unaryStreams StreamID = 1 << 40

// begin starts a unary request.
func (w *sim) begin(id unaryID, c Call) { w.beginAs(id, "", 0, c) }

func (w *sim) beginAs(id unaryID, caller string, owner shard.Owner, c Call) {
	c.Request = proto.Clone(c.Request)
	NewReader(plainSessions{}, caller, owner).Prepare(&c)
	w.step(Input{Kind: StreamOpened, Stream: unaryStreams + StreamID(id), Caller: caller,
		Calls: []*Call{&c}, Last: true})
}

// abort reports that the caller of a unary request has disconnected.
func (w *sim) abort(id unaryID) {
	w.step(Input{Kind: StreamFrame, Stream: unaryStreams + StreamID(id), Calls: []*Call{{Abort: true}}})
}

// receiveUnary records the result of a unary request. It panics unless the stream ends with the final reply.
func (w *sim) receiveUnary(frame *StreamSend) {
	id := unaryID(frame.Stream - unaryStreams)
	for _, r := range frame.Replies {
		if !r.More {
			w.results[id] = append(w.results[id], r)
		}
	}
	if frame.End != (len(w.results[id]) == 1) || len(frame.Renew) > 0 {
		panic(fmt.Sprintf("the unary request %d got %+v", id, *frame))
	}
}

// start starts a call with an ID above those that tests choose.
func (w *sim) start(request proto.Message) unaryID {
	w.calls++
	id := 1<<32 + w.calls
	w.begin(id, Call{Request: request})
	return id
}

// await runs the simulation until the call has its response, and no further.
func (w *sim) await(t *testing.T, id unaryID) Reply {
	t.Helper()
	for end := w.now + time.Minute; len(w.results[id]) == 0; {
		if w.now >= end {
			t.Fatalf("call %d has no response", id)
		}
		if !w.deliverOne() {
			w.advance(end)
		}
	}
	return w.results[id][0]
}

func (w *sim) do(t *testing.T, request proto.Message) Reply {
	t.Helper()
	return w.await(t, w.start(request))
}

// success returns the response of a call that must have succeeded.
func success[R any](t *testing.T, result Reply) *R {
	t.Helper()
	if result.Failure != nil {
		t.Fatalf("the call failed: %v", result.Failure)
	}
	return any(result.Response).(*R)
}

// unaryClient drives one unary session with numbered acquires.
type unaryClient struct {
	t     *testing.T
	w     *sim // the gateway of its next call
	token string
	id    shard.SessionID
	seq   uint64
	holds map[uint64]*clientHold // by seq
}

type clientHold struct {
	seq, token uint64
	name, tag  string
}

func (w *sim) openUnary(t *testing.T) *unaryClient {
	t.Helper()
	opened := success[lockv1.OpenSessionResponse](t, w.do(t, &lockv1.OpenSessionRequest{Client: "c"}))
	id, _ := plainSessions{}.Verify(opened.SessionId)
	return &unaryClient{t: t, w: w, token: opened.SessionId, id: id.Session, holds: map[uint64]*clientHold{}}
}

// registration returns the session's live registration in a shard, or nil.
func (c *unaryClient) registration(shard uint32) *modelRegistration {
	return c.w.shards[shard-1].lookup(c.id)
}

func (c *unaryClient) nextAcquire(name string) *lockv1.AcquireRequest {
	c.seq++
	return &lockv1.AcquireRequest{SessionId: c.token, Name: name, Seq: c.seq, FirstIncompleteSeq: c.seq}
}

// acquire acquires a free lock.
func (c *unaryClient) acquire(name string) *clientHold {
	c.t.Helper()
	r := success[lockv1.AcquireResponse](c.t, c.w.do(c.t, c.nextAcquire(name)))
	if !r.Granted || r.Tag == "" {
		c.t.Fatalf("acquire of %s: got %v, want a grant with a tag", name, r)
	}
	c.holds[c.seq] = &clientHold{c.seq, r.Token, name, r.Tag}
	return c.holds[c.seq]
}

// acquireIn acquires one lock in each of the shards.
func (c *unaryClient) acquireIn(shards ...uint32) (holds []*clientHold) {
	c.t.Helper()
	for _, id := range shards {
		holds = append(holds, c.acquire(nameIn(c.w, id)))
	}
	return holds
}

func (c *unaryClient) release(h *clientHold) {
	c.t.Helper()
	delete(c.holds, h.seq)
	success[lockv1.ReleaseResponse](c.t,
		c.w.do(c.t, &lockv1.ReleaseRequest{SessionId: c.token, Name: h.name, Token: h.token, Seq: h.seq}))
}

func (c *unaryClient) sortedHolds() (holds []*clientHold) {
	for _, seq := range slices.Sorted(maps.Keys(c.holds)) {
		holds = append(holds, c.holds[seq])
	}
	return holds
}

// byTag returns a KeepAlive with the tags of all holds.
func (c *unaryClient) byTag() *lockv1.KeepAliveRequest {
	r := &lockv1.KeepAliveRequest{SessionId: c.token, Tags: map[string]uint64{}}
	for _, h := range c.holds {
		r.Tags[h.tag] += h.seq
	}
	return r
}

func (c *unaryClient) byName(holds ...*clientHold) *lockv1.KeepAliveRequest {
	r := &lockv1.KeepAliveRequest{SessionId: c.token}
	for _, h := range holds {
		r.Holds = append(r.Holds, &lockv1.HoldRef{Name: h.name, Token: h.token})
	}
	return r
}

func (c *unaryClient) search() *lockv1.KeepAliveRequest {
	return &lockv1.KeepAliveRequest{SessionId: c.token}
}

func (c *unaryClient) closeByTag() *lockv1.CloseSessionRequest {
	return &lockv1.CloseSessionRequest{SessionId: c.token, Tags: slices.Sorted(maps.Keys(c.byTag().Tags))}
}

func (c *unaryClient) closeByName(names ...string) *lockv1.CloseSessionRequest {
	return &lockv1.CloseSessionRequest{SessionId: c.token, Names: names}
}

func (c *unaryClient) revocation() *lockv1.RevokeSessionRequest {
	return &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", c.id[:]), Reason: "test"}
}

func (c *unaryClient) keepAlive(r *lockv1.KeepAliveRequest) *lockv1.KeepAliveResponse {
	c.t.Helper()
	return success[lockv1.KeepAliveResponse](c.t, c.w.do(c.t, r))
}

// renew follows H5 and H6 for all holds. The holds that it does not return are in an unknown state.
func (c *unaryClient) renew() (renewed, lost []*clientHold) {
	c.t.Helper()
	if len(c.holds) == 0 {
		return nil, nil
	}
	r := c.keepAlive(c.byTag())
	var affected []*clientHold
	for _, h := range c.sortedHolds() {
		i := slices.IndexFunc(r.ChangedTags, func(changed *lockv1.ChangedTag) bool { return changed.Tag == h.tag })
		switch {
		case slices.Contains(r.RenewedTags, h.tag):
			renewed = append(renewed, h)
		case i < 0:
		case r.ChangedTags[i].NextTag == "" || slices.Contains(r.ChangedTags[i].Affected, h.seq):
			affected = append(affected, h)
		default:
			h.tag, renewed = r.ChangedTags[i].NextTag, append(renewed, h)
		}
	}
	if len(affected) == 0 {
		return renewed, nil
	}
	for i, status := range c.keepAlive(c.byName(affected...)).Holds {
		switch h := affected[i]; status.State {
		case lockv1.HoldState_HOLD_STATE_HELD:
			h.tag, renewed = status.Tag, append(renewed, h)
		case lockv1.HoldState_HOLD_STATE_LOST:
			delete(c.holds, h.seq)
			lost = append(lost, h)
		}
	}
	return renewed, lost
}
