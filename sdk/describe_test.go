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
	"github.com/mortise-lock/mortise/sdk/internal/memservice"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

func (b *testCluster) reject(f func(*lockv1.Call) *lockv1.Failure) {
	b.svc.With(func(m *memservice.Model, _ memservice.Time) { m.Reject = f })
}

func TestWatchPollsIfBlockingIsRejected(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		b.reject(func(c *lockv1.Call) *lockv1.Failure {
			if c.GetDescribe().GetWaitMs() == 0 {
				return nil
			}
			return &lockv1.Failure{
				Code:   int32(codes.ResourceExhausted),
				Detail: &lockv1.ErrorDetail{Reason: reason.LimitReached, LimitName: "calls", RetryAfterMs: 100},
			}
		})
		c := b.open(Config{Endpoints: oneGateway})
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

func TestAbandonedWatchIsAborted(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for range b.open(Config{Endpoints: oneGateway}).Watch(ctx, "x") {
		}
		synctest.Wait()
		b.svc.With(func(m *memservice.Model, _ memservice.Time) {
			if n := m.Watches(); n != 0 {
				t.Errorf("%d calls still block", n)
			}
		})
	})
}

func TestReaderOpensNoSession(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		c := b.open(Config{Endpoints: oneGateway})
		for _, tier := range []Tier{Strict, Fast} {
			if _, err := c.Describe(t.Context(), "x", WithTier(tier)); err != nil {
				t.Error(err)
			}
		}
		for _, err := range c.List(t.Context(), "") {
			t.Errorf("the list has an element, with the error %v", err)
		}
		time.Sleep(time.Minute)
		b.svc.With(func(m *memservice.Model, _ memservice.Time) {
			if n := m.Sessions(); n != 0 {
				t.Errorf("opened %d sessions", n)
			}
		})
	})
}

// stalledStream withholds the reads of the lock "dead" that do not fail fast, until recovered is closed.
type stalledStream struct {
	grpc.ClientStream
	waiting   *atomic.Int32
	recovered chan struct{}
	mu        *sync.Mutex // serializes the sends
}

func (s stalledStream) SendMsg(m any) error {
	for _, c := range m.(*lockv1.StreamRequest).Calls {
		go func() {
			if c.GetDescribe().GetName() == "dead" && !c.FailFast {
				s.waiting.Add(1)
				<-s.recovered
			}
			s.mu.Lock()
			defer s.mu.Unlock()
			_ = s.ClientStream.SendMsg(&lockv1.StreamRequest{Calls: []*lockv1.Call{c}})
		}()
	}
	return nil
}

// Reads share a connection with the renewals, so they wait in the client. Those of a stalled shard delay no others.
func TestReadsNeedSlots(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		b.reject(func(c *lockv1.Call) *lockv1.Failure {
			if c.GetDescribe().GetName() != "dead" || !c.FailFast {
				return nil
			}
			return &lockv1.Failure{
				Code: int32(codes.Unavailable), Detail: &lockv1.ErrorDetail{Reason: reason.ShardStalled, Shard: 7},
			}
		})
		var waiting atomic.Int32
		recovered := make(chan struct{})
		stall := grpc.WithChainStreamInterceptor(func(
			ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
			opts ...grpc.CallOption,
		) (grpc.ClientStream, error) {
			s, err := open(ctx, desc, cc, method, opts...)
			return stalledStream{s, &waiting, recovered, new(sync.Mutex)}, err
		})
		dial := []grpc.DialOption{grpc.WithContextDialer(b.dial), stall}
		c := b.open(Config{Endpoints: oneGateway, DialOptions: dial})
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
