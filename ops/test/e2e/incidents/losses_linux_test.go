//go:build system

package incidents

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"google.golang.org/grpc"
)

// TestLossesAreComplete checks that a mass expiry displaces no loss, and that a restarted node has the others' history.
func TestLossesAreComplete(t *testing.T) {
	const sessions = 150
	c := cluster.Start(t, 3)
	n1 := c.Servers[0]
	call := func(method string, body e2e.Object) e2e.Object {
		t.Helper()
		code, o := e2e.Call(t, n1.HTTP, method, body)
		if code != http.StatusOK {
			t.Fatalf("%s: status %d: %v", method, code, o)
		}
		return o
	}
	for i := range sessions {
		id := e2e.OpenHTTP(t, n1.HTTP, "crashed", 5*time.Second)
		call("Acquire", e2e.Object{"session_id": id, "name": fmt.Sprint("expired/", i), "seq": 1})
	}
	id := e2e.OpenHTTP(t, n1.HTTP, "live", time.Minute)
	call("Acquire", e2e.Object{"session_id": id, "name": "held", "seq": 1})
	grant := call("Acquire", e2e.Object{"session_id": id, "name": "daily", "seq": 2, "min_hold_ms": 86_400_000})
	call("Release", e2e.Object{"name": "daily", "token": grant.Number(t, "token")})
	for _, name := range []string{"held", "daily"} {
		call("ForceRelease", e2e.Object{"name": name, "reason": "stuck"})
	}
	complete := func(s *cluster.Server) error {
		r, err := placementv1.NewPlacementServiceClient(c.Dial(s.GRPC)).ListLosses(e2e.Within(t, time.Minute),
			&placementv1.ListLossesRequest{}, grpc.WaitForReady(true))
		if err != nil || len(r.Losses) != sessions+2 {
			return fmt.Errorf("%s has %d losses, want %d; error: %v", s.Name, len(r.GetLosses()), sessions+2, err)
		}
		return nil
	}
	for _, s := range c.Servers {
		cluster.Eventually(t, time.Minute, "all losses", func() error { return complete(s) })
	}
	var first int64
	history := func() (*placementv1.GetHistoryResponse, error) {
		return placementv1.NewPlacementServiceClient(c.Dial(n1.GRPC)).GetHistory(t.Context(),
			&placementv1.GetHistoryRequest{WindowMs: 900_000})
	}
	cluster.Eventually(t, time.Minute, "20 s of history", func() error {
		r, err := history()
		if err != nil || len(r.Points) < 5 {
			return fmt.Errorf("%d points; error: %v", len(r.GetPoints()), err)
		}
		first = r.Points[0].UnixMs
		return nil
	})

	for _, s := range c.Servers {
		c.Kill(s)
		c.Restart(s)
		if err := complete(s); err != nil {
			t.Errorf("after its restart, %v", err)
		}
		if s != n1 {
			continue
		}
		if r, err := history(); err != nil || len(r.Points) == 0 || r.Points[0].UnixMs > first+10_000 {
			t.Errorf("got the history %v, %v, want a start at %d", r, err, first)
		}
		if _, page, err := c.Get(n1.HTTP, "/ui/losses?prefix=daily"); !strings.Contains(page, ">a minimum hold<") {
			t.Errorf("the page lacks the minimum hold: %s; error: %v", page, err)
		}
	}
}

// TestLossesOfLargeSessions checks that a search by prefix names or counts every hold of an expired session.
func TestLossesOfLargeSessions(t *testing.T) {
	const parallel = 20
	c := cluster.Start(t, 1)
	sizes, addr := map[string]int{"few/": 40, "many/": 3600}, c.Servers[0].HTTP
	var wg sync.WaitGroup
	for prefix, size := range sizes {
		id := e2e.OpenHTTP(t, addr, "crashed", 20*time.Second)
		for first := range parallel {
			wg.Go(func() {
				for i := first; i < size; i += parallel {
					body := e2e.Object{"session_id": id, "name": fmt.Sprint(prefix, i), "seq": i + 1}
					if code, o := e2e.Call(t, addr, "Acquire", body); code != http.StatusOK {
						t.Errorf("status %d: %v", code, o)
						return
					}
				}
			})
		}
		wg.Wait()
	}
	for prefix, size := range sizes {
		cluster.Eventually(t, time.Minute, "the losses of "+prefix, func() error {
			r, err := c.Placement().ListLosses(t.Context(), &placementv1.ListLossesRequest{Prefix: prefix})
			holds := 0
			for _, l := range r.GetLosses() {
				holds += max(int(l.Unnamed), 1)
			}
			if holds != size || prefix == "few/" && len(r.Losses) != size {
				return fmt.Errorf("%d losses stand for %d holds, want %d: %v", len(r.GetLosses()), holds, size, err)
			}
			return nil
		})
	}
}
