//go:build system

package conformance

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/sample"
	"github.com/mortise-lock/mortise/proto/fast"
	"github.com/mortise-lock/mortise/sdk/redislock"
)

var _ = sample.Add(TestRedisRepeatedRelease, TestRedisOutage)

// The second attempt of each release finds no key. That is a loss unless the first attempt may have been executed.
func TestRedisRepeatedRelease(t *testing.T) {
	t.Parallel()
	primary, replica := cluster.StartRedis(t), cluster.StartRedis(t)
	replica.Do(t, "REPLICAOF", "127.0.0.1", 1)
	for name, first := range map[string]string{
		"no connection": "127.0.0.1:1", "READONLY": replica.Addr, "no reply": primary.Addr,
	} {
		t.Run(name, func(t *testing.T) {
			link := newProxy(t, []string{first, primary.Addr})
			var dialed atomic.Bool
			addr := link.accept(t, anyPort, func() string {
				if dialed.Swap(true) {
					return primary.Addr
				}
				return first
			})
			backend, err := redislock.New(redislock.Config{Primaries: []string{addr}, Timeout: time.Minute})
			if err != nil {
				t.Fatal(err)
			}
			defer backend.Close()
			unanswered := first == primary.Addr
			if unanswered {
				link.set(condition{stallAt: "PTTL"}, first)
				go func() {
					for !link.hasStalled() && t.Context().Err() == nil {
						time.Sleep(time.Millisecond)
					}
					link.cut()
				}()
			}
			result, err := backend.Do(t.Context(), fast.Op{Verb: fast.Release, Name: "x", Token: 1})
			if err != nil || result.OK != unanswered {
				t.Errorf("got OK %v and error %v, want OK %v", result.OK, err, unanswered)
			}
		})
	}
}
