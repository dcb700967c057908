//go:build system

package conformance

import (
	"encoding/json"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// spiedRequest has the fields of a call that a spy reads.
type spiedRequest struct {
	SessionID          string `json:"session_id"`
	Seq                uint64 `json:"seq"`
	FirstIncompleteSeq uint64 `json:"first_incomplete_seq"`
	Nonce              uint64 `json:"nonce"`
	Token              uint64 `json:"token"`
	Holds, Names       []any
	Tags               any // an object in a KeepAlive, and an array in a CloseSession
}

// searches reports whether a KeepAlive or CloseSession makes the gateway search all shards.
func (q spiedRequest) searches() bool {
	sums, _ := q.Tags.(map[string]any)
	tags, _ := q.Tags.([]any)
	return len(sums)+len(tags)+len(q.Holds)+len(q.Names) == 0
}

// traffic summarizes the calls of one client.
type traffic struct {
	acquires         int          // attempts and polls
	acquire          spiedRequest // the one with the highest seq in the latest session
	sessions         int          // those that acquires have used
	largestKeepAlive int          // in bytes
	namedHolds       int
}

// spy relays the calls of one client to a gateway, and observes them. No call may search all shards.
type spy struct {
	t         *testing.T
	endpoint  string
	onRelease atomic.Pointer[func()] // if set, it runs before each release is forwarded
	// onConfirmation is like onRelease, for the acquires that confirm a grant.
	onConfirmation atomic.Pointer[func()]

	mu      sync.Mutex
	traffic traffic
}

func startSpy(t *testing.T, l language, gateway *cluster.Server) (s *spy) {
	t.Cleanup(func() {
		if s != nil && s.seen().acquire.Seq == 0 {
			t.Error("the spy has decoded no acquire")
		}
	})
	if l.grpc {
		return startStreamSpy(t, gateway.GRPC)
	}
	return startSocketSpy(t, gateway.HTTP)
}

func startSocketSpy(t *testing.T, gateway string) *spy {
	s := &spy{t: t}
	s.endpoint = startSocketRelay(t, gateway, func(c socketCall) *socketReply {
		var q spiedRequest
		if err := json.Unmarshal(c.Body, &q); err != nil {
			t.Errorf("the spy cannot decode a %s: %v", c.Method, err)
		}
		s.record(c.Method, q, len(c.Body))
		return nil
	})
	return s
}

func startStreamSpy(t *testing.T, gateway string) *spy {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s, server := &spy{t: t, endpoint: l.Addr().String()}, grpc.NewServer()
	relay := &streamRelay{spy: s, gateway: lockv1.NewLockServiceClient(cluster.Dial(t, gateway))}
	lockv1.RegisterLockServiceServer(server, relay)
	go server.Serve(l)
	t.Cleanup(server.Stop)
	return s
}

// streamRelay forwards streams, and passes their calls to a spy.
type streamRelay struct {
	lockv1.UnimplementedLockServiceServer
	spy     *spy
	gateway lockv1.LockServiceClient
}

func (r *streamRelay) Stream(client lockv1.LockService_StreamServer) error {
	gateway, err := r.gateway.Stream(client.Context())
	if err != nil {
		return err
	}
	go func() {
		for frame, err := client.Recv(); err == nil; frame, err = client.Recv() {
			for _, call := range frame.Calls {
				r.record(call.Message())
			}
			gateway.Send(frame) // Recv returns the error
		}
	}()
	for {
		frame, err := gateway.Recv()
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		if err := client.Send(frame); err != nil {
			return err
		}
	}
}

func (r *streamRelay) record(request proto.Message) {
	size := proto.Size(request)
	switch m := request.(type) {
	case *lockv1.AcquireRequest:
		q := spiedRequest{SessionID: m.SessionId, Seq: m.Seq, FirstIncompleteSeq: m.FirstIncompleteSeq, Nonce: m.Nonce}
		q.Token = m.GetToken()
		r.spy.record("Acquire", q, size)
	case *lockv1.ReleaseRequest:
		r.spy.record("Release", spiedRequest{}, size)
	case *lockv1.KeepAliveRequest:
		r.spy.record("KeepAlive", spiedRequest{Tags: make([]any, len(m.Tags)), Holds: make([]any, len(m.Holds))}, size)
	case *lockv1.CloseSessionRequest:
		q := spiedRequest{Tags: make([]any, len(m.Tags)), Names: make([]any, len(m.Names))}
		r.spy.record("CloseSession", q, size)
	}
}

func (s *spy) record(method string, q spiedRequest, size int) {
	if (method == "KeepAlive" || method == "CloseSession") && q.searches() {
		s.t.Errorf("a %s searches all shards", method)
	}
	if f := s.onRelease.Load(); f != nil && method == "Release" {
		(*f)()
	}
	if f := s.onConfirmation.Load(); f != nil && method == "Acquire" && q.Token != 0 {
		(*f)()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch seen := &s.traffic; method {
	case "Acquire":
		seen.acquires++
		if q.SessionID != seen.acquire.SessionID {
			seen.sessions++
			seen.acquire = q
		} else if q.Seq > seen.acquire.Seq {
			seen.acquire = q
		}
	case "KeepAlive":
		seen.largestKeepAlive = max(seen.largestKeepAlive, size)
		seen.namedHolds += len(q.Holds)
	}
}

// seen returns the traffic so far.
func (s *spy) seen() traffic {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.traffic
}
