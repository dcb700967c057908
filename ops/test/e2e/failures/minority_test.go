//go:build system

package failures

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestMinorityRejects pauses two of three nodes. The third must fail acquires, reads and renewals within
// their deadlines, and the SDK must report its holds lost within the TTL. The cluster must recover when the
// nodes resume.
func TestMinorityRejects(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.Start(t, 3)
	const ttl = e2e.ShortTTL
	client := e2e.Open(t, "cut-off", ttl, c.GRPC)
	names := c.NamePerShard("probe/")
	var grants []*mortise.Grant
	for _, name := range names {
		grants = append(grants, e2e.Lock(t, client, name, 10*time.Second))
	}
	_, o := e2e.Call(t, c.HTTP, "OpenSession", e2e.Object{"client": "curl", "ttl_ms": ttl.Milliseconds()})
	session := o.Text(t, "session_id")
	if code, o := e2e.Call(t, c.HTTP, "Acquire", e2e.Object{"session_id": session,
		"name": "minority/held"}); code != http.StatusOK || o["granted"] != true {
		t.Fatalf("acquire: %d %v", code, o)
	}

	c.Signal(syscall.SIGSTOP, c.Servers[1], c.Servers[2])
	stopped := time.Now() // renewals succeed until the signal is sent
	for _, g := range grants {
		select {
		case <-g.Context().Done():
		case <-time.After(time.Until(stopped.Add(ttl))):
			// A busy machine may delay the notification, but not Err, which reads the clock.
			if *e2e.Long || g.Err() == nil {
				t.Fatalf("%s: not reported lost %v after quorum loss (TTL %v)", g.Name(), time.Since(stopped), ttl)
			}
			<-g.Context().Done()
		}
		var lost *mortise.LostError
		if !errors.As(g.Err(), &lost) || !errors.As(context.Cause(g.Context()), &lost) {
			t.Errorf("%s: Err is %v and the context's cause %v, want a *LostError",
				g.Name(), g.Err(), context.Cause(g.Context()))
		}
	}
	t.Logf("all %d holds were reported lost within %v of the stop (TTL %v)",
		len(grants), time.Since(stopped).Round(time.Millisecond), ttl)

	rejected := func(desc string, code int, o e2e.Object, took time.Duration) {
		t.Helper()
		e, _ := o["error"].(map[string]any)
		if code != http.StatusServiceUnavailable || e["code"] != "UNAVAILABLE" {
			t.Errorf("%s without quorum: %d %v, want UNAVAILABLE", desc, code, o)
		}
		if *e2e.Long && took > 6500*time.Millisecond {
			t.Errorf("%s without quorum took %v, want about 5 s plus wait_ms", desc, took)
		}
	}
	var wg sync.WaitGroup
	for desc, body := range map[string]any{
		"Acquire":                     e2e.Object{"session_id": session, "name": "minority/new", "wait_ms": 500},
		"KeepAlive":                   e2e.Object{"session_id": session},
		"Describe?name=minority/held": nil,
	} {
		wg.Go(func() {
			started := time.Now()
			code, o, err := e2e.TryCall(c.HTTP, desc, body)
			if err != nil {
				t.Errorf("%s: %v", desc, err)
				return
			}
			if desc != "KeepAlive" {
				rejected(desc, code, o, time.Since(started))
			} else if unreachable, _ := o["unreachable_shards"].([]any); len(e2e.RenewedHolds(o)) > 0 ||
				len(unreachable) != len(names) {
				t.Errorf("KeepAlive without quorum: %d %v, want no hold and every shard unreachable", code, o)
			}
		})
	}
	for shard, name := range names {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
			defer cancel()
			_, err := e2e.Locks(t, c.GRPC).Describe(ctx, &lockv1.DescribeRequest{Name: name})
			if got := status.Code(err); got != codes.Unavailable && got != codes.DeadlineExceeded {
				t.Errorf("describe in shard %d without quorum: %v", shard, err)
			}
		})
	}
	wg.Wait()

	c.Signal(syscall.SIGCONT, c.Servers[1], c.Servers[2])
	again := e2e.Open(t, "again", 10*time.Second, c.Endpoints()...)
	for i, name := range slices.Collect(maps.Values(names)) {
		g := e2e.Lock(t, again, name, 20*time.Second)
		for _, old := range grants {
			if old.Name() == name && g.Token() <= old.Token() {
				t.Errorf("%s: token %d after token %d", name, g.Token(), old.Token())
			}
		}
		if i%2 == 0 {
			e2e.Release(t, g)
		}
	}
	c.WaitCaughtUp(30 * time.Second)
}
