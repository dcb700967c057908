//go:build system

package fleet

import (
	"fmt"
	"html"
	"io"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/console"
	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/placement"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/shard"
)

const (
	maxConsolePageBytes = 200 << 10
	// maxConsoleFirstPaint allows for scheduling delays beyond the console's own limit of a second.
	maxConsoleFirstPaint = 3 * time.Second
)

// TestFleetConsole loads every page of the console from a cluster with 1,000 shards and two million locks. Each page
// must be complete, and within maxConsolePageBytes and maxConsoleFirstPaint.
func TestFleetConsole(t *testing.T) {
	f := startFleetCluster(t, 3, "--shards", fmt.Sprint(scaled(t, 1000)))
	// The balancer would merge the shards, which are small and idle.
	e2e.Admin{T: t, Endpoints: f.Endpoints()}.Do("shard balance pause --reason test --yes", "")
	cfg := loadgen.FleetConfig()
	locksToHold := scaled(t, cfg.Locks)
	// Each client has a registration in every shard. The fleet's 1,200 clients would need 1.2 million.
	cfg.Processes, cfg.Clients, cfg.Locks = 4, 100, 1000
	f.fill(t, cfg)
	f.fillShardByShard(t, locksToHold)
	f.offer(t, "traffic for the charts", scaled(t, 200), fleetDuration(30*time.Second))
	e2e.Figure(t, "%d lock shards, %d locks", len(f.Status().Map.Shards)-1, f.cfg.Locks+locksToHold)

	locks, _ := f.consolePage(t, "locks", true)
	href := func(pattern string) string {
		match := regexp.MustCompile(pattern).FindStringSubmatch(locks)
		if match == nil {
			t.Fatalf("the list of locks does not match %s:\n%s", pattern, locks)
		}
		return html.UnescapeString(match[1])
	}
	lock, next := href(`href="(lock\?[^"]+)"`), href(`rel="next" href="([^"]+)"`)
	for _, page := range []string{
		"", "locks", next, "locks?prefix=absent", lock, lock + "&why=1", "load?period=1h", "topology", "shards",
		"shards?sort=load", "plan", "sessions", "losses", "locks?sort=age", "locks?sort=waiters", "node?name=n1",
	} {
		_, firstPaint := f.consolePage(t, page, false)
		body, complete := f.consolePage(t, page, true)
		e2e.Figure(t, "/ui/%.24s: %d KiB, first paint after %v, complete in %v", page, len(body)>>10, firstPaint,
			complete)
		if len(body) > maxConsolePageBytes || firstPaint > maxConsoleFirstPaint {
			t.Errorf("page %q: want at most %d KiB and %v", page, maxConsolePageBytes>>10, maxConsoleFirstPaint)
		}
		if problem := regexp.MustCompile(`class="problem.*|Incomplete:.*`).FindString(body); problem != "" {
			t.Errorf("page %q lacks data: %s", page, strings.TrimSpace(problem))
		}
	}
	f.waitHolds(t, f.cfg.Locks+locksToHold)
	f.checkExpiries(t)
}

// fillShardByShard holds n more locks until the test ends. In random order each would need a log entry of its own.
func (f *fleetCluster) fillShardByShard(t *testing.T, n int) {
	router, names := e2e.Must(placement.RouterFromMap(f.Status().Map))(t), map[shard.ID][]string{}
	for i := range n {
		name := fmt.Sprintf("held/%055d", i)
		id, _ := router.Route(name)
		names[id] = append(names[id], name)
	}
	var clients []*mortise.Client
	for i := range 100 {
		clients = append(clients, e2e.Open(t, fmt.Sprint("holder-", i), f.cfg.TTL, f.Endpoints()...))
	}
	var wg sync.WaitGroup
	inFlight := make(chan struct{}, 2048)
	for id, names := range names {
		for _, name := range names {
			inFlight <- struct{}{}
			wg.Go(func() {
				if _, err := clients[int(id)%len(clients)].Lock(t.Context(), name); err != nil {
					t.Error(err)
				}
				<-inFlight
			})
		}
	}
	wg.Wait()
}

// consolePage loads a page as a navigation or as a refresh, which waits for all data.
func (f *fleetCluster) consolePage(t *testing.T, page string, refresh bool) (body string, took time.Duration) {
	r := e2e.Must(http.NewRequestWithContext(e2e.Within(t, time.Minute), "GET", f.URL(f.HTTP, console.Prefix+page),
		nil))(t)
	if refresh {
		r.Header.Set("HX-Request", "true")
	}
	start := time.Now()
	resp := e2e.Must(http.DefaultClient.Do(r))(t)
	defer resp.Body.Close()
	body = string(e2e.Must(io.ReadAll(resp.Body))(t))
	if resp.StatusCode != http.StatusOK {
		t.Fatalf("page %q: %s: %s", page, resp.Status, body)
	}
	return body, time.Since(start).Round(time.Millisecond)
}
