package quota

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

const testTTL = 9 * time.Second

// plainTokens takes a token for the ID of a session of client c.
type plainTokens struct{ core.TokenSigner }

func (plainTokens) Verify(token string) (core.Identity, error) {
	id := core.Identity{Client: "c", TTL: testTTL}
	copy(id.Session[:], token)
	return id, nil
}

// newEnforcer returns an Enforcer with the given limits for client c.
func newEnforcer(limits *placementv1.Quota) *Enforcer {
	limits.Scope, limits.Pattern = quota.Client, "c"
	e := NewEnforcer(Config{Registry: prometheus.NewRegistry(), Tokens: plainTokens{}})
	e.meter.SetTable(quota.NewTable(&placementv1.Quotas{Quotas: []*placementv1.Quota{limits}}))
	return e
}

// backendFunc serves unary calls with a function.
type backendFunc func(context.Context) (proto.Message, error)

func (b backendFunc) Call(ctx context.Context, _ api.Caller, _ api.Method, _ proto.Message) (api.Response, error) {
	m, err := b(ctx)
	return api.Response{Message: m}, err
}

func (backendFunc) Stream(api.Caller, api.Method, grpc.ServerStream) error { return nil }

// anyMethod suffices, because the type of a request selects its treatment.
const anyMethod = lockv1.LockService_Describe_FullMethodName

// testStream is a session stream whose backend is the test. It must be used in a synctest bubble.
type testStream struct {
	api.Service
	inner  grpc.ServerStream // as the backend gets it
	done   chan struct{}
	lastID uint64
}

type idleStream struct{ grpc.ServerStream }

func (idleStream) Context() context.Context { return context.Background() }

func startStream(t *testing.T, e *Enforcer) *testStream {
	s := &testStream{done: make(chan struct{}, 1)}
	go e.Wrap(s).Stream(api.Caller{}, lockv1.LockService_Session_FullMethodName, idleStream{})
	synctest.Wait()
	t.Cleanup(func() { close(s.done) })
	return s
}

func (s *testStream) Stream(_ api.Caller, _ api.Method, stream grpc.ServerStream) error {
	s.inner = stream
	defer api.HooksOf(stream).Close()
	<-s.done
	return io.EOF
}

func (s *testStream) end() {
	s.done <- struct{}{}
	synctest.Wait()
}

// setOneof sets the field of m that has the type of value.
func setOneof(m, value proto.Message) {
	fields := m.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); f.Message() == value.ProtoReflect().Descriptor() {
			m.ProtoReflect().Set(f, protoreflect.ValueOfMessage(value.ProtoReflect()))
		}
	}
}

// send returns the rejection of a new call.
func (s *testStream) send(req proto.Message) *lockv1.Failure {
	s.lastID++
	c := &lockv1.Call{Id: s.lastID}
	setOneof(c, req)
	return append(api.HooksOf(s.inner).Admit([]*lockv1.Call{c}), nil)[0]
}

func (s *testStream) reply(id uint64, result proto.Message, more bool) {
	r := &lockv1.Reply{Id: id, More: more}
	setOneof(r, result)
	api.HooksOf(s.inner).Sending([]*lockv1.Reply{r})
}

// callFunc makes a call of one session, which succeeds with resp unless it is over quota. It returns the name of the
// limit that the call exceeds, or "".
type callFunc func(req, resp proto.Message) string

// forEachTransport runs test with a new Enforcer for unary calls, and with another for a stream.
func forEachTransport(t *testing.T, limits *placementv1.Quota, test func(*testing.T, *Enforcer, callFunc)) {
	t.Run("unary", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			e := newEnforcer(limits)
			test(t, e, func(req, resp proto.Message) string {
				m := proto.Clone(req).ProtoReflect()
				m.Set(m.Descriptor().Fields().ByName("session_id"), protoreflect.ValueOfString("session"))
				backend := backendFunc(func(ctx context.Context) (proto.Message, error) {
					return resp, Deferred(ctx).Err()
				})
				_, err := e.Wrap(backend).Call(t.Context(), api.Caller{}, anyMethod, m.Interface())
				return lockv1.FailureOf(err).GetDetail().GetLimitName()
			})
		})
	})
	t.Run("stream", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			e := newEnforcer(limits)
			s := startStream(t, e)
			s.send(&lockv1.AttachRequest{SessionId: "session"})
			test(t, e, func(req, resp proto.Message) string {
				f := s.send(req)
				if f != nil {
					resp = f
				}
				s.reply(s.lastID, resp, false)
				return f.GetDetail().GetLimitName()
			})
		})
	})
}

var (
	granted = &lockv1.AcquireResponse{Granted: true}
	queued  = &lockv1.AcquireResponse{Queued: true}
)

func poll(seq, firstIncompleteSeq uint64) *lockv1.AcquireRequest {
	return &lockv1.AcquireRequest{
		Name: "a", Poll: true, WaitMs: new(uint64(1000)), Seq: seq, FirstIncompleteSeq: firstIncompleteSeq,
	}
}

func TestRepeatedPollsLeaveRateToAcquires(t *testing.T) {
	forEachTransport(t, &placementv1.Quota{Rate: new(uint32(2))}, func(t *testing.T, _ *Enforcer, call callFunc) {
		call(poll(1, 1), queued)
		for range 100 {
			call(poll(1, 2), queued)
		}
		if limit := call(poll(1, 2), queued); limit != "client_rate" {
			t.Errorf("a flood of polls exceeds %q", limit)
		}
		if second, third := call(poll(2, 2), queued), call(poll(3, 3), queued); second != "" || third != "client_rate" {
			t.Errorf("the second acquire exceeds %q, and the third %q", second, third)
		}
	})
}

func TestCountsFollowResults(t *testing.T) {
	limits := &placementv1.Quota{Holds: new(uint32(1)), Waiters: new(uint32(1))}
	forEachTransport(t, limits, func(t *testing.T, _ *Enforcer, call callFunc) {
		release := &lockv1.ReleaseRequest{Name: "a", Seq: 1}
		for i, step := range []struct {
			req, resp proto.Message
			want      string
		}{
			{poll(1, 1), queued, ""},
			{poll(1, 2), queued, ""},
			{poll(1, 2), granted, ""},
			{poll(2, 2), queued, "client_holds"},
			{release, new(lockv1.ReleaseResponse), ""},
			{poll(3, 3), new(lockv1.AcquireResponse), ""},
			{poll(4, 4), granted, ""},
			{poll(5, 5), granted, "client_holds"},
		} {
			if got := call(step.req, step.resp); got != step.want {
				t.Errorf("step %d exceeds %q, want %q", i, got, step.want)
			}
		}
	})
}

// A reservation counts once from its grant, through its release and its claims, even before the next sync.
func TestReservationsCountAsHolds(t *testing.T) {
	forEachTransport(t, &placementv1.Quota{Holds: new(uint32(2))}, func(t *testing.T, _ *Enforcer, call callFunc) {
		options := &lockv1.HoldOptions{ReservationKey: 1, MinHoldMs: 1000}
		reserve := &lockv1.AcquireRequest{Name: "a", Seq: 1, Options: options}
		confirm := &lockv1.AcquireRequest{Name: "a", Seq: 1, Options: options, Token: new(uint64(1))}
		claim := &lockv1.AcquireRequest{Name: "a", Seq: 2, Options: &lockv1.HoldOptions{ReservationKey: 1, Claim: 1}}
		for i, acquires := range [][]proto.Message{{reserve, confirm}, {claim}, {reserve}, {claim}, {claim}} {
			for _, req := range acquires {
				if limit := call(req, granted); limit != "" {
					t.Fatalf("step %d exceeds %q", i, limit)
				}
			}
			call(&lockv1.ReleaseRequest{Name: "a", Seq: 1}, new(lockv1.ReleaseResponse))
		}
		if limit := call(reserve, granted); limit != "client_holds" {
			t.Errorf("the third reservation exceeds %q", limit)
		}
	})
}

func TestOpenPollCountsAsWaiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startStream(t, newEnforcer(&placementv1.Quota{Waiters: new(uint32(1))}))
		s.send(&lockv1.AttachRequest{SessionId: "session"})
		s.send(poll(1, 1))
		first := s.lastID
		s.reply(first, queued, true)
		if s.send(poll(2, 2)) == nil {
			t.Error("a second waiter was admitted")
		}
		s.reply(first, &lockv1.Failure{Detail: &lockv1.ErrorDetail{Reason: reason.Cancelled}}, false)
		if f := s.send(poll(3, 3)); f != nil {
			t.Errorf("after the cancel: %v", f)
		}
	})
}

// The client's own rate would not admit any of these calls.
func TestRenewalsOfLateSessionPass(t *testing.T) {
	forEachTransport(t, &placementv1.Quota{Rate: new(uint32(1))}, func(t *testing.T, _ *Enforcer, call callFunc) {
		empty, tags := new(lockv1.KeepAliveRequest), &lockv1.KeepAliveRequest{Tags: map[string]uint64{"t": 0}}
		naming, resp := &lockv1.KeepAliveRequest{Holds: []*lockv1.HoldRef{{}}}, new(lockv1.KeepAliveResponse)
		for step := range 90 {
			for _, req := range []proto.Message{empty, tags, tags, naming, naming, naming, naming, naming} {
				if limit := call(req, resp); limit != "" {
					t.Fatalf("step %d: {%v} exceeds %s", step, req, limit)
				}
			}
			time.Sleep(testTTL / 9)
		}
		for _, req := range []proto.Message{tags, naming} {
			for n := 0; call(req, resp) == ""; n++ {
				if n > 200 {
					t.Fatalf("a flood of {%v} is not limited", req)
				}
			}
		}
		if limit := call(new(lockv1.CloseSessionRequest), new(lockv1.CloseSessionResponse)); limit != "" {
			t.Errorf("the close exceeds %s", limit)
		}
	})
}
