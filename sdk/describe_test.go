package mortise

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

func TestWatchPollsIfBlockingIsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		full, err := status.New(codes.ResourceExhausted, "too many calls").WithDetails(
			&lockv1.ErrorDetail{Reason: reason.LimitReached, LimitName: "calls", RetryAfterMs: 100})
		if err != nil {
			t.Fatal(err)
		}
		rejectBlocking := func(ctx context.Context, method string, req, resp any, cc *grpc.ClientConn,
			invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			if r, ok := req.(*lockv1.DescribeRequest); ok && r.GetWaitMs() > 0 {
				return full.Err()
			}
			return invoke(ctx, method, req, resp, cc, opts...)
		}
		b := newTestCluster(t, "g1:1")
		dial := []grpc.DialOption{grpc.WithContextDialer(b.dial), grpc.WithChainUnaryInterceptor(rejectBlocking)}
		c, err := Open(t.Context(), b.config(Config{Endpoints: []string{"g1:1"}, DialOptions: dial}))
		if err != nil {
			t.Fatal(err)
		}
		defer b.close(c)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		for info, err := range c.Watch(ctx, "x") {
			if err != nil {
				t.Fatalf("the watch ended without reporting the holder: %v", err)
			}
			if len(info.Holders) > 0 {
				return
			}
			if _, err := c.Lock(ctx, "x"); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// Reads share a connection with the renewals, so they wait in the client. Those of a stalled shard delay no others.
func TestReadsNeedSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stalled := &lockv1.Failure{
			Code: int32(codes.Unavailable), Detail: &lockv1.ErrorDetail{Reason: reason.ShardStalled, Shard: 7},
		}
		var waiting atomic.Int32
		recovered := make(chan struct{})
		stall := func(ctx context.Context, method string, req, resp any, cc *grpc.ClientConn,
			invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			if req.(*lockv1.DescribeRequest).Name == "dead" {
				if md, _ := metadata.FromOutgoingContext(ctx); len(md[lockv1.FailFastHeader]) > 0 {
					return stalled.Err()
				}
				waiting.Add(1)
				<-recovered
			}
			return invoke(ctx, method, req, resp, cc, opts...)
		}
		b := newTestCluster(t, "g1:1")
		dial := []grpc.DialOption{grpc.WithContextDialer(b.dial), grpc.WithChainUnaryInterceptor(stall)}
		c, err := Open(t.Context(), b.config(Config{Endpoints: []string{"g1:1"}, DialOptions: dial}))
		if err != nil {
			t.Fatal(err)
		}
		defer b.close(c)
		describe := func(name string) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if _, err := c.Describe(ctx, name); err != nil {
				t.Error(err)
			}
		}
		var reads sync.WaitGroup
		for range 100 {
			reads.Go(func() { describe("dead") })
		}
		synctest.Wait()
		describe("live")
		if n := waiting.Load(); n != 1 {
			t.Errorf("%d reads wait at the gateway, want 1", n)
		}
		close(recovered)
		reads.Wait()
	})
}
