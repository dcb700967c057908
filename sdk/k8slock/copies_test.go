package k8slock

import (
	"cmp"
	"context"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

// observedStream passes the response to each OpenSession to a function, which may change it.
type observedStream struct {
	grpc.ClientStream
	onOpen func(*lockv1.OpenSessionResponse)
}

func (s observedStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	frame, _ := m.(*lockv1.StreamResponse)
	for _, reply := range frame.GetReplies() {
		if opened := reply.GetOpen(); opened != nil {
			s.onOpen(opened)
		}
	}
	return err
}

// The first session of each client is the same, as in copies of a process.
func TestCopyLeadsAfterTheOtherHasClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, server, shared := t.Context(), mortisetest.NewServer(t), ""
		open := func() *mortise.Client {
			cfg, copied := server.Config("a"), false
			onOpen := func(r *lockv1.OpenSessionResponse) {
				if !copied {
					copied, shared = true, cmp.Or(shared, r.SessionId)
					r.SessionId = shared
				}
			}
			cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainStreamInterceptor(func(ctx context.Context,
				d *grpc.StreamDesc, cc *grpc.ClientConn, method string, next grpc.Streamer, opts ...grpc.CallOption,
			) (grpc.ClientStream, error) {
				s, err := next(ctx, d, cc, method, opts...)
				return observedStream{s, onOpen}, err
			}))
			c, err := mortise.Open(ctx, cfg)
			if err != nil {
				t.Fatal(err)
			}
			return c
		}
		first := open()
		a := New(first, "leader", "a")
		if err := a.Create(ctx, record("a", 60)); err != nil {
			t.Fatal(err)
		}
		if err := a.Update(ctx, record("", 1)); err != nil {
			t.Fatal(err)
		}
		a.RecordEvent(stoppedLeading)
		first.Close(ctx)

		second := open()
		defer second.Close(ctx)
		b := New(second, "leader", "a")
		if err := b.Create(ctx, record("a", 60)); err == nil {
			t.Fatal("the copy has not met the closed session")
		}
		if err := b.Create(ctx, record("a", 60)); err != nil {
			t.Errorf("the next try of the loop: %v", err)
		}
	})
}
