package policy_test

import (
	"context"
	"fmt"
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/gateway/internal/fakenode"
	"github.com/mortise-lock/mortise/gateway/internal/testbed"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// client has one stream to a gateway.
type client struct {
	*testbed.Gateway
	t       *testing.T
	stream  api.Stream
	session string
	replies chan core.Reply
	ended   chan error
}

// withClient runs f with a fake clock. The settings are as in Gateway.Apply; a policy must have the identity of grant.
func withClient(t *testing.T, settings string, f func(*testing.T, *client)) {
	synctest.Test(t, func(t *testing.T) {
		c := &client{
			Gateway: testbed.Start(t, core.Limits{}), t: t, session: testbed.Session(""),
			replies: make(chan core.Reply, 1<<15), ended: make(chan error, 1),
		}
		c.Apply(settings)
		var err error
		c.stream, err = c.Service.Open(t.Context(), api.Caller{}, func() {})
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			c.ended <- c.stream.Serve(func(f api.Frame) error {
				for _, r := range f.Replies {
					c.replies <- r
				}
				return nil
			})
		}()
		f(t, c)
	})
}

// grant returns a policy that gives callers without a credential all verbs on a prefix.
func grant(prefix string) string {
	return fmt.Sprintf(`policy {identities {name: "a" anonymous: true
		grants {prefix: %q verbs: ["acquire", "read", "force"]}}} `, prefix)
}

const requireCredential = `policy {identities {name: "b" certificates: "b" grants {prefix: "" verbs: "admin"}}}`

func clientQuota(limits string) string {
	return `quotas {quotas {scope: QUOTA_SCOPE_CLIENT pattern: "*" ` + limits + `}}`
}

func (c *client) send(id uint64, req proto.Message) {
	c.stream.Receive([]api.Call{{ID: id, Request: req}})
	synctest.Wait()
}

func (c *client) want(id uint64, why string) core.Reply {
	c.t.Helper()
	r := <-c.replies
	if r.Call.ID != id || reason.Of(r.Failure) != why {
		c.t.Fatalf("call %d got {%v} and %v, want call %d with %q", r.Call.ID, r.Response, r.Failure, id, why)
	}
	return r
}

func (c *client) call(req proto.Message) (api.Response, error) {
	return c.Service.Call(c.t.Context(), api.Caller{}, api.MethodOf(req), req)
}

func (c *client) poll(seq uint64) *lockv1.AcquireRequest {
	return &lockv1.AcquireRequest{
		SessionId: c.session, Name: fakenode.Wait, Seq: seq, FirstAttempt: true, Poll: true,
		WaitMs: new(uint64(20_000)),
	}
}

func (c *client) wantCounts(prefix string, want map[string]int) {
	c.t.Helper()
	synctest.Wait()
	if got := testbed.Counts(c.t, c.Registry, prefix); !maps.Equal(got, want) {
		c.t.Errorf("%s: got %v, want %v", prefix, got, want)
	}
}

// An interim reply does not finish its call.
func TestOpenPollCountsAsWaiter(t *testing.T) {
	withClient(t, clientQuota("waiters: 1"), func(t *testing.T, c *client) {
		c.send(1, c.poll(1))
		if r := c.want(1, ""); !r.More {
			t.Fatalf("got the final reply {%v}", r.Response)
		}
		c.wantCounts("mortise_gateway_calls_total", nil)
		c.send(2, c.poll(2))
		c.want(2, reason.QuotaExceeded)
		c.Node.Proceed()
		if grant := c.want(1, "").Response.(*lockv1.AcquireResponse); grant.LeaseUntilUnixMs <= time.Now().UnixMilli() {
			t.Errorf("the grant {%v} has no lease_until_unix_ms", grant)
		}
		c.send(3, c.poll(3))
		c.want(3, "")
		c.wantCounts("mortise_gateway_calls_total", map[string]int{"OK Acquire": 2, "ResourceExhausted Acquire": 1})
		c.wantCounts("mortise_team_acquires_total", map[string]int{"granted strict": 2, "rejected strict": 1})
	})
}

// The stream that repeats an abandoned call counts it for the team, and charges it to the quota again.
func TestEndOfStreamRefundsItsCalls(t *testing.T) {
	withClient(t, clientQuota("waiters: 1"), func(t *testing.T, c *client) {
		c.send(1, c.poll(1))
		c.stream.Close(nil)
		c.wantCounts("mortise_team_", nil)
		c.send(2, c.poll(2)) // is ignored
		c.Node.Proceed()
		if _, err := c.call(c.poll(1)); err != nil {
			t.Error(err)
		}
		c.wantCounts("mortise_gateway_calls_total", map[string]int{"OK Acquire": 1, "Canceled Acquire": 1})
	})
}

// A session counts by its calls, so that it cannot escape the quota at a gateway that has not opened it.
func TestCallKeepsSessionCounted(t *testing.T) {
	withClient(t, clientQuota("sessions: 1"), func(t *testing.T, c *client) {
		renewal := &lockv1.KeepAliveRequest{SessionId: c.session, Tags: map[string]uint64{fakenode.Tag: 0}}
		for _, call := range []func(){
			func() { c.send(1, renewal) }, func() { c.send(2, renewal) }, func() { _, _ = c.call(renewal) },
		} {
			call()
			time.Sleep(5 * time.Second)
			used := c.ReportedSessions()
			time.Sleep(10 * time.Second)
			if idle := c.ReportedSessions(); used != 1 || idle != 0 {
				t.Errorf("%d sessions count within the TTL of a call, and %d after it", used, idle)
			}
		}
	})
}

func TestInvalidCallFailsAlone(t *testing.T) {
	withClient(t, grant(""), func(t *testing.T, c *client) {
		c.send(1, nil)
		c.want(1, reason.Unimplemented)
		c.send(2, &lockv1.KeepAliveRequest{SessionId: "forged"})
		c.want(2, reason.SessionInvalid)
		c.send(3, &lockv1.KeepAliveRequest{SessionId: testbed.Session("other")})
		c.want(3, reason.SessionForeign)
		c.send(4, &lockv1.DescribeRequest{Name: "a"})
		c.want(4, "")
	})
}

func TestStreamFollowsPolicy(t *testing.T) {
	withClient(t, grant("a"), func(t *testing.T, c *client) {
		c.Apply(grant("b"))
		c.send(1, &lockv1.DescribeRequest{Name: "a"})
		c.want(1, reason.AccessDenied)
		c.Apply(requireCredential)
		if err := <-c.ended; reason.FromError(err) != reason.CredentialMissing {
			t.Errorf("the stream ended with %v", err)
		}
	})
}

// The error must not suggest that the acquire has ended.
func TestRevokedWhileWaiting(t *testing.T) {
	withClient(t, grant(""), func(t *testing.T, c *client) {
		time.AfterFunc(time.Second, func() { c.Apply(requireCredential) })
		if _, err := c.call(c.poll(1)); status.Code(err) != codes.Unavailable {
			t.Errorf("after the removal of the identity: %v", err)
		}
	})
}

// A blocking Describe must not show a state from after the caller lost the verb read.
func TestBlockingDescribeRechecksPolicy(t *testing.T) {
	for prefix, want := range map[string]string{"w": "", "other": reason.AccessDenied} {
		withClient(t, grant(""), func(t *testing.T, c *client) {
			req := &lockv1.DescribeRequest{Name: fakenode.Wait, Version: "0-0", WaitMs: new(uint64(1000))}
			c.send(1, proto.Clone(req))
			go func() {
				time.Sleep(time.Millisecond)
				c.Apply(grant(prefix))
				c.Node.Proceed()
			}()
			if resp, err := c.call(req); reason.FromError(err) != want || err != nil && resp.Message != nil {
				t.Errorf("the unary call got {%v} and %v, want the reason %q", resp.Message, err, want)
			}
			c.want(1, want)
		})
	}
}

func TestBlockingCallDelaysNoOther(t *testing.T) {
	withClient(t, grant(""), func(t *testing.T, c *client) {
		c.send(1, &lockv1.ForceReleaseRequest{Name: fakenode.Wait, Reason: "test"})
		c.send(2, &lockv1.DescribeRequest{Name: "a"})
		c.want(2, "")
		c.Node.Proceed()
		if actor := c.want(1, "").Response.(*lockv1.ForceReleaseResponse).Released[0].Client; actor != "a" {
			t.Errorf("the actor is %q, want the identity", actor)
		}
		c.wantCounts("mortise_gateway_calls_total", map[string]int{"OK ForceRelease": 1, "OK Describe": 1})
	})
}

func TestUnaryGrantIsUndone(t *testing.T) {
	withClient(t, "", func(t *testing.T, c *client) {
		for _, seq := range []uint64{0, 1} {
			resp, err := c.call(&lockv1.AcquireRequest{SessionId: c.session, Name: "a", Seq: seq})
			resp.Discard()
			synctest.Wait()
			if err != nil || c.Node.Held("a") != (seq != 0) {
				t.Errorf("seq %d: got %v, and held is %t after Discard", seq, err, c.Node.Held("a"))
			}
		}
	})
}

func TestOnlyWastedCallsAreThrottled(t *testing.T) {
	for token, throttled := range map[uint64]bool{1: false, 2: true} {
		withClient(t, "", func(t *testing.T, c *client) {
			start, calls := time.Now(), make([]api.Call, 500)
			for range 12 {
				for i := range calls {
					calls[i] = api.Call{ID: uint64(i), Request: &lockv1.ExtendRequest{Name: "a", Token: token}}
				}
				c.stream.Receive(calls)
				for range calls {
					<-c.replies
				}
			}
			if took := time.Since(start); (took > 100*time.Millisecond) != throttled {
				t.Errorf("the extends of token %d took %v", token, took)
			}
		})
	}
}

// mapStream is the server's end of a WatchMap call.
type mapStream struct {
	grpc.ServerStream
	ctx  context.Context
	sent *placementv1.Map
}

func (s *mapStream) Context() context.Context { return s.ctx }

func (s *mapStream) SendMsg(m any) error {
	s.sent = m.(*placementv1.WatchMapResponse).Map
	return nil
}

func TestWatchMapHidesPolicyAndEndsWithItsGrant(t *testing.T) {
	withClient(t, grant(""), func(t *testing.T, c *client) {
		time.AfterFunc(time.Second, func() { c.Apply(grant("a")) })
		s := &mapStream{ctx: t.Context()}
		err := c.Service.WatchMap(api.Caller{}, s)
		if reason.FromError(err) != reason.AccessDenied || s.sent == nil || s.sent.Settings.GetPolicy() != nil {
			t.Errorf("got the map {%v}, and then %v", s.sent, err)
		}
	})
}
