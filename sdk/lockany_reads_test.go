package mortise

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

// failingReads counts the replies to Describe, and replaces each by a denial.
type failingReads struct {
	grpc.ClientStream
	reads *atomic.Int32
}

func (s failingReads) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	for _, r := range m.(*lockv1.StreamResponse).Replies {
		if r.GetDescribe() != nil {
			s.reads.Add(1)
			r.Result = &lockv1.Reply_Failure{Failure: &lockv1.Failure{Code: int32(codes.PermissionDenied)}}
		}
	}
	return err
}

// countedReads counts the replies to Describe.
type countedReads failingReads

func (s countedReads) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	for _, r := range m.(*lockv1.StreamResponse).Replies {
		if r.GetDescribe() != nil {
			s.reads.Add(1)
		}
	}
	return err
}

// The callers come one after another, so that they cannot join each other's reads.
func TestLockAnyRemembersForeignNames(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		const callers = 100
		var reads atomic.Int32
		countReads := grpc.WithChainStreamInterceptor(func(
			ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
			opts ...grpc.CallOption,
		) (grpc.ClientStream, error) {
			s, err := open(ctx, desc, cc, method, opts...)
			return countedReads{s, &reads}, err
		})
		options := []grpc.DialOption{grpc.WithContextDialer(b.dial), countReads}
		c := b.open(Config{Endpoints: oneGateway, DialOptions: options})
		var names []string
		for i := range callers {
			names = append(names, fmt.Sprint(i), fmt.Sprint(i, "-reserved"))
			if _, err := c.Reserve(t.Context(), names[2*i+1], time.Hour); err != nil {
				t.Fatal(err)
			}
		}
		for range callers {
			if _, err := c.LockAny(t.Context(), names); err != nil {
				t.Fatal(err)
			}
		}
		if got := reads.Load(); got > 10*callers {
			t.Errorf("%d callers sent %d reads", callers, got)
		}
	})
}

func TestLockAnyTakesNoSampleIfItCannotRead(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		var reads atomic.Int32
		failReads := grpc.WithChainStreamInterceptor(func(
			ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
			opts ...grpc.CallOption,
		) (grpc.ClientStream, error) {
			s, err := open(ctx, desc, cc, method, opts...)
			return failingReads{s, &reads}, err
		})
		options := []grpc.DialOption{grpc.WithContextDialer(b.dial), failReads}
		c := b.open(Config{Endpoints: oneGateway, DialOptions: options})
		var names []string
		for i := range sampleSize {
			names = append(names, fmt.Sprint(i))
			if _, err := c.Lock(t.Context(), names[i]); err != nil {
				t.Fatal(err)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if _, err := c.LockAny(ctx, names); !errors.Is(err, ErrHeld) {
			t.Errorf("got %v", err)
		}
		if got, want := int(reads.Load()), 2*guesses+1+len(names); got != want {
			t.Errorf("sent %d reads, want %d", got, want)
		}
	})
}
