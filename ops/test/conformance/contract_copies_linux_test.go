//go:build system

package conformance

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
)

// nameIn returns a new name of the shard of the trial's lock, or of any other shard.
func (t *trial) nameIn(ownShard bool) string {
	own := t.shardOf(t.name)
	for range 1000 {
		if name := fmt.Sprint(t.name, "/", lastID.Add(1)); (t.shardOf(name) == own) == ownShard {
			return name
		}
	}
	panic(breach{fmt.Errorf("all names are in shard %d, or none is", own)})
}

func (t *trial) shardOf(name string) uint32 {
	d, err := t.locks.Describe(t.test.Context(), &lockv1.DescribeRequest{Name: name}, grpc.WaitForReady(true))
	t.require(err == nil, "describing %s: %v", name, err)
	return d.Shard
}

// copiedClient is a client whose first session is that of another client.
type copiedClient struct {
	*sdkClient
	spy *spy
}

// copies returns two idle clients that have the same session and next seq, like copies of a process after a warm-up
// call. Only the second has made that call in the shard of the trial's lock, so its close goes to that shard.
func (t *trial) copies(ttl millis) (a, b copiedClient) {
	open := &lockv1.OpenSessionRequest{Client: "original", TtlMs: new(uint64(ttl))}
	session, err := t.locks.OpenSession(t.test.Context(), open)
	t.require(err == nil, "opening a session: %v", err)
	warmUp := func(name string) copiedClient {
		var token atomic.Pointer[string]
		token.Store(&session.SessionId)
		defer token.Store(nil)
		spy := startSpy(t.test, t.driver.sdk, t.node)
		c := t.open(request{Endpoint: t.endpoint(t.replaceSessions(spy.endpoint, &token)), TTL: ttl})
		c.start(request{Op: opLock, Name: name}).succeeds().do(opRelease).succeeds()
		seen := spy.seen().acquire
		t.require(seen.SessionID == session.SessionId && seen.Seq == 1, "the warm-up call was %+v", seen)
		return copiedClient{c, spy}
	}
	return warmUp(t.nameIn(false)), warmUp(t.nameIn(true))
}

// replaceSessions starts a relay that answers OpenSession with the given token, unless that is nil.
func (t *trial) replaceSessions(gateway string, token *atomic.Pointer[string]) (endpoint string) {
	if !t.driver.sdk.grpc {
		return startSocketRelay(t.test, gateway, func(c socketCall) *socketReply {
			if id := token.Load(); id != nil && c.Method == "OpenSession" {
				body, _ := json.Marshal(map[string]string{"session_id": *id})
				return &socketReply{ID: c.ID, Status: http.StatusOK, Body: body}
			}
			return nil
		})
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	t.require(err == nil, "listening: %v", err)
	server, client := grpc.NewServer(), lockv1.NewLockServiceClient(cluster.Dial(t.test, gateway))
	relay := &streamRelay{spy: &spy{t: t.test}, gateway: replacingClient{client, token}}
	lockv1.RegisterLockServiceServer(server, relay)
	go server.Serve(l)
	t.test.Cleanup(server.Stop)
	return l.Addr().String()
}

type replacingClient struct {
	lockv1.LockServiceClient
	token *atomic.Pointer[string]
}

func (c replacingClient) Stream(ctx context.Context, _ ...grpc.CallOption) (lockv1.LockService_StreamClient, error) {
	stream, err := c.LockServiceClient.Stream(ctx)
	return replacingStream{stream, c.token}, err
}

type replacingStream struct {
	lockv1.LockService_StreamClient
	token *atomic.Pointer[string]
}

func (s replacingStream) Recv() (*lockv1.StreamResponse, error) {
	frame, err := s.LockService_StreamClient.Recv()
	for _, reply := range frame.GetReplies() {
		if id, opened := s.token.Load(), reply.GetOpen(); id != nil && opened != nil {
			opened.SessionId = *id
		}
	}
	return frame, err
}

const lastingTTL = millis(longTTL / time.Millisecond)

func copyFindsLockHeld(t *trial) {
	a, b := t.copies(lastingTTL)
	_, token := a.hold(request{Op: opLock})
	b.start(request{Op: opLock, Try: true}).returns(errHeld).atOnce()
	t.staysHeld(t.name, token)
}

func copyWaitsForLock(t *trial) {
	a, b := t.copies(lastingTTL)
	holder, first := a.hold(request{Op: opLock})
	waiter := b.start(request{Op: opLock})
	waiter.keepsWaiting(settleTime)
	t.awaitLock(t.name, 1, 1)
	holder.do(opRelease).succeeds()
	second := waiter.proceeds()
	t.require(second > first, "got the token %d after %d", second, first)
	t.staysHeld(t.name, second)
}

func copiesWaitSeparately(t *trial) {
	a, b := t.copies(lastingTTL)
	release := t.rivalLocks(t.name)
	first := a.start(request{Op: opLock})
	t.awaitLock(t.name, 1, 1)
	second := b.start(request{Op: opLock})
	t.awaitLock(t.name, 1, 2)
	release()
	first.succeeds()
	second.keepsWaiting(settleTime)
	first.do(opRelease).succeeds()
	second.succeeds()
}

// copiesKeepTheirHolds lets the second copy take a hold in the shared session before it meets the first.
func copiesKeepTheirHolds(t *trial) {
	const ttl = 6 * second
	a, b := t.copies(ttl)
	var holders []*call
	hold := func(c copiedClient, ownShard bool) {
		holders = append(holders, c.start(request{Op: opLock, Name: t.nameIn(ownShard)}).succeeds())
	}
	hold(a, true)
	hold(b, false)
	hold(b, true)
	hold(a, true)
	pause(2 * ttl)
	for _, holder := range holders {
		holder.do(opCheck).succeeds()
		t.requireHeld(holder.Name, holder.result.Token)
		holder.do(opRelease).succeeds()
	}
}

func copyClosesBesideHold(t *trial) {
	a, b := t.copies(lastingTTL)
	holder, token := a.hold(request{Op: opLock})
	b.do(opClose).succeeds()
	t.staysHeld(t.name, token)
	a.hold(request{Op: opLock, Name: t.nameIn(true)})
	holder.do(opRelease).succeeds()
	a.hold(request{Op: opLock})
}

func copyClosesOtherShard(t *trial) {
	const ttl = 6 * second
	a, b := t.copies(ttl)
	holder, token := a.hold(request{Op: opLock, Name: t.nameIn(false)})
	b.do(opClose).succeeds()
	a.start(request{Op: opLock, Try: true}).succeeds()
	t.require(a.spy.seen().sessions == 2, "the acquire has not met the closed session")
	pause(ttl + second)
	holder.do(opCheck).succeeds()
	t.requireHeld(holder.Name, token)
	a.do(opClose).succeeds()
	t.awaitFree(holder.Name)
}

func copyCatchesUp(t *trial) {
	a, b := t.copies(lastingTTL)
	for range 200 {
		a.start(request{Op: opLock}).succeeds().do(opRelease).succeeds()
	}
	t.require(a.spy.seen().sessions == 1, "the first copy has left the session")
	before := b.spy.seen().acquires
	b.start(request{Op: opLock, Try: true}).succeeds().atOnce()
	attempts := b.spy.seen().acquires - before
	t.require(attempts <= 4, "the acquire took %d attempts", attempts)
}

// nonceChangesWhenIdle checks what the other scenarios assume. Real copies also share the nonce of the warm-up call.
func nonceChangesWhenIdle(t *trial) {
	spy := startSpy(t.test, t.driver.sdk, t.node)
	c := t.open(request{Endpoint: t.endpoint(spy.endpoint)})
	lock := func(r request, want outcome) (*call, uint64) {
		r.Op = opLock
		return c.start(r).returns(want), spy.seen().acquire.Nonce
	}
	first, nonce := lock(request{}, succeeded)
	second, same := lock(request{Name: t.nameIn(true)}, succeeded)
	t.require(nonce != 0 && same == nonce, "two holds have the nonces %d and %d", nonce, same)
	first.do(opRelease).succeeds()
	second.do(opRelease).succeeds()
	defer t.rivalLocks(t.name)()
	_, afterRelease := lock(request{Try: true}, errHeld)
	_, afterTry := lock(request{Try: true}, errHeld)
	t.require(afterRelease != nonce && afterTry != afterRelease && spy.seen().sessions == 1,
		"an idle client has used the nonces %d, %d and %d in %d sessions", nonce, afterRelease, afterTry,
		spy.seen().sessions)
}
