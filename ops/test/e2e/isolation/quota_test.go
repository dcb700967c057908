//go:build system

package isolation

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// quotaCluster is a cluster of three nodes, each with a gateway.
type quotaCluster struct{ *cluster.Cluster }

// TestQuotas runs its subtests on one cluster. Each uses its own client names and prefixes.
func TestQuotas(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	specs := cluster.NodeSpecs(3)
	for i := range specs {
		specs[i].ExtraConfig = "pprof_listen: " + cluster.FreeAddr(t) + "\n"
	}
	c := quotaCluster{cluster.StartNodes(t, specs...)}
	t.Run("GreedyClient", c.testGreedyClient)
	t.Run("ContendedName", c.testContendedName)
	t.Run("Counts", c.testCounts)
	t.Run("UnarySessions", c.testUnarySessions)
	t.Run("Upkeep", c.testUpkeep)
	t.Run("ManyNames", c.testManyNames)
	t.Run("MetaShardDown", c.testMetaShardDown)
}

func (c quotaCluster) cli(t *testing.T, result any, args ...string) {
	t.Helper()
	out, errText, code := cluster.CLI(t, nil, append(args, "-o", "json", "--endpoints", c.Endpoints()[0])...)
	if code != 0 {
		t.Fatalf("%v: exit status %d: %s", args, code, errText)
	}
	if err := json.Unmarshal([]byte(out), result); err != nil {
		t.Fatalf("%v: %v: %s", args, err, out)
	}
}

// set runs quota set and waits until all gateways have the change.
func (c quotaCluster) set(t *testing.T, args string) {
	t.Helper()
	c.cli(t, new(any), strings.Fields("quota set --yes "+args)...)
	version := func(addr string, latest bool) uint64 {
		r, _ := placementv1.NewPlacementServiceClient(cluster.Dial(t, addr)).GetMap(t.Context(),
			&placementv1.GetMapRequest{Latest: latest})
		return r.GetMap().GetSettings().GetVersion()
	}
	want := version(c.Endpoints()[0], true)
	for _, addr := range c.Endpoints() {
		cluster.Eventually(t, 30*time.Second, "the quota to reach "+addr, func() error {
			if got := version(addr, false); got < want {
				return fmt.Errorf("version %d of %d", got, want)
			}
			return nil
		})
	}
}

func (c quotaCluster) client(t *testing.T, name string, gateway int) *mortise.Client {
	t.Helper()
	cl, err := mortise.Open(t.Context(), mortise.Config{
		Endpoints: c.Endpoints()[gateway%3:][:1], ClientName: name, SessionTTL: 30 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cl.Close(context.Background()) })
	return cl
}

func (c quotaCluster) locks(t *testing.T, gateway int) lockv1.LockServiceClient {
	return lockv1.NewLockServiceClient(cluster.Dial(t, c.Endpoints()[gateway%3]))
}

// bystanders runs clients that stay within all quotas, over the raw API so that no retry hides a rejection. The
// returned function stops them.
func (c quotaCluster) bystanders(t *testing.T, client string) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for i := range 3 {
		locks := c.locks(t, i)
		s, err := locks.OpenSession(ctx,
			&lockv1.OpenSessionRequest{Client: fmt.Sprint(client, i), TtlMs: new(uint64(600_000))})
		if err != nil {
			t.Fatal(err)
		}
		wg.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				name := fmt.Sprint(client, i, "/", n)
				g, err := locks.Acquire(ctx, &lockv1.AcquireRequest{SessionId: s.SessionId, Name: name})
				if err == nil {
					_, err = locks.Release(ctx,
						&lockv1.ReleaseRequest{SessionId: s.SessionId, Name: name, Token: g.Token})
				}
				if status.Code(err) == codes.ResourceExhausted {
					t.Errorf("a bystander was rejected: %v", err)
					return
				}
				e2e.Pause(ctx, 50*time.Millisecond)
			}
		})
	}
	return func() { cancel(); wg.Wait() }
}

// reportRow has the fields of the hot and usage reports that the tests check.
type reportRow struct {
	Name, Subject   string
	RejectedPerS    float64 `json:"rejected_rate"`
	MeanWaitMS      float64 `json:"mean_wait_ms"`
	BusiestClient   string  `json:"busiest_client"`
	Holds, Sessions int
}

// awaitReport waits until the first row of a hot report has the name and shows rejections.
func (c quotaCluster) awaitReport(t *testing.T, report, name string, started time.Time) {
	t.Helper()
	cluster.Eventually(t, time.Minute, "hot "+report, func() error {
		var r map[string][]reportRow
		c.cli(t, &r, "hot", report)
		if rows := r[report]; len(rows) == 0 || rows[0].Name+rows[0].Subject != name || rows[0].RejectedPerS == 0 {
			return fmt.Errorf("got %+v", rows)
		}
		return nil
	})
	took := time.Since(started)
	e2e.Figure(t, "hot %s named %s after %v", report, name, took.Round(100*time.Millisecond))
	if *e2e.Long &&
		took > 10*time.Second {
		t.Error("want the report within 10 s")
	}
}

// A client offers 50 times its limit through three gateways.
func (c quotaCluster) testGreedyClient(t *testing.T) {
	const rate = 50
	period := e2e.Pick(6*time.Second, time.Minute)
	// The initial burst of each gateway would dominate a short run.
	c.set(t, fmt.Sprint("client team-* --rate ", rate, " --burst ", e2e.Pick(10, rate)))
	defer c.bystanders(t, "team-other-")()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var streams []*e2e.RawStream
	for i := range 3 {
		s, err := e2e.OpenStream(ctx, c.locks(t, i), "team-greedy")
		if err != nil {
			t.Fatal(err)
		}
		streams = append(streams, s)
	}
	var offered, admitted, completed atomic.Int64
	var senders sync.WaitGroup
	started := time.Now()
	for i, s := range streams {
		go func() {
			for r, err := s.Recv(); err == nil; r, err = s.Recv() {
				for _, reply := range r.Replies {
					f := reply.GetFailure()
					if d := f.GetDetail(); reply.GetAcquire().GetGranted() {
						admitted.Add(1)
					} else if codes.Code(f.GetCode()) != codes.ResourceExhausted || d.LimitName != "client_rate" ||
						d.LimitValue != rate || d.RetryAfterMs == 0 {
						t.Errorf("unexpected reply %v", reply)
					}
					completed.Add(1)
				}
			}
		}()
		senders.Go(func() {
			for seq := uint64(0); time.Since(started) < period; e2e.Pause(ctx, 10*time.Millisecond) {
				var frame []*lockv1.Call
				for float64(seq) < time.Since(started).Seconds()*50*rate/3 && len(frame) < 1000 {
					seq++
					frame = append(frame, e2e.AcquireCall(seq, fmt.Sprint("greedy/", i, "/", seq)))
				}
				offered.Add(int64(len(frame)))
				if s.Send(frame...) != nil {
					return
				}
			}
		})
	}
	c.awaitReport(t, "clients", "team-greedy", started)
	c.awaitReport(t, "prefixes", "greedy/", started)
	senders.Wait()
	cluster.Eventually(t, time.Minute, "all responses", func() error {
		if completed.Load() < offered.Load() {
			return fmt.Errorf("%d of %d", completed.Load(), offered.Load())
		}
		return nil
	})
	limit := rate * period.Seconds()
	ratio := float64(admitted.Load()) / limit
	e2e.Figure(t, "a client offered %.1f times its limit through three gateways for %v and got %.2f times",
		float64(offered.Load())/limit, period, ratio)
	if ratio > 1.5 || ratio < 0.5 {
		t.Error("want 0.5 to 1.5 times the limit")
	}
}

// 300 clients, each within its own quota, contend for one name.
func (c quotaCluster) testContendedName(t *testing.T) {
	const rate, name = 50, "contended/lock"
	c.set(t, "client contender-* --rate 100")
	c.set(t, fmt.Sprint("name contended/* --rate ", rate))
	var clients []*mortise.Client
	for i := range 300 {
		clients = append(clients, c.client(t, fmt.Sprint("contender-", i), i))
	}
	defer c.bystanders(t, "contender-other-")()
	ctx, cancel := context.WithCancel(t.Context())
	var grants atomic.Int64
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	started := time.Now()
	for _, cl := range clients {
		wg.Go(func() {
			for ctx.Err() == nil {
				if g, err := cl.Lock(ctx, name); err == nil {
					grants.Add(1)
					e2e.Pause(ctx, 15*time.Millisecond)
					_ = g.Release(context.Background()) // on failure the hold ends with the session
				} else if ctx.Err() == nil {
					t.Errorf("Lock did not retry: %v", err)
					return
				}
			}
		})
	}
	c.awaitReport(t, "names", name, started)
	e2e.Pause(ctx, e2e.Pick(3*time.Second, time.Minute)-time.Since(started))
	var r map[string][]reportRow
	cluster.Eventually(t, time.Minute, "the wait time and the busiest client", func() error {
		c.cli(t, &r, "hot", "names")
		if rows := r["names"]; len(rows) == 0 || rows[0].Name != name || rows[0].MeanWaitMS == 0 ||
			!strings.HasPrefix(rows[0].BusiestClient, "contender-") {
			return fmt.Errorf("got %+v", rows)
		}
		return nil
	})
	n, seconds := float64(grants.Load()), time.Since(started).Seconds()
	e2e.Figure(t, "300 clients contended for a name with a limit of %d/s: %.1f grants/s, %.0f rejections/s", rate,
		n/seconds, r["names"][0].RejectedPerS)
	if n > rate*(seconds+1)+1 {
		t.Errorf("%.0f grants in %.1f s", n, seconds)
	}
	// A client that honors the delay makes about one attempt per second.
	if got := r["names"][0].RejectedPerS; got > 600 {
		t.Errorf("%.0f rejections/s: the SDK ignores the retry delay", got)
	}
	c.cli(t, &r, "hot", "clients", "--limit", "1000")
	for _, row := range r["clients"] {
		if strings.HasPrefix(row.Subject, "contender-") && row.RejectedPerS > 0 {
			t.Errorf("a client exceeded its own quota: %+v", row)
		}
	}
}

// awaitLimit waits until try fails because of the named limit, or succeeds if the name is empty.
func awaitLimit(t *testing.T, want string, try func() error) {
	t.Helper()
	cluster.Eventually(t, time.Minute, fmt.Sprintf("the limit %q", want), func() error {
		err := try()
		if got, _ := mortise.ExceededLimit(err); got != want || (err == nil) != (want == "") ||
			err != nil && !errors.Is(err, mortise.ErrQuota) {
			return fmt.Errorf("got %v", err)
		}
		return nil
	})
}

func (c quotaCluster) testCounts(t *testing.T) {
	ctx := t.Context()
	a, b := c.client(t, "counted", 0), c.client(t, "counted", 1)
	var held []*mortise.Grant
	for i := range 3 {
		g, err := a.Lock(ctx, fmt.Sprint("counted/", i))
		if err != nil {
			t.Fatal(err)
		}
		held = append(held, g)
	}
	tryLock := func(cl *mortise.Client, name string) func() error {
		return func() error {
			g, err := cl.TryLock(ctx, name)
			if err == nil {
				err = g.Release(ctx)
			}
			return err
		}
	}
	// The quotas apply to holds that already exist, and at another gateway.
	c.set(t, "client counted --holds 3 --sessions 2 --max-ttl 30s")
	c.set(t, "prefix counted/ --holds 3")
	other := c.client(t, "uncounted", 2)
	awaitLimit(t, "client_holds", tryLock(b, "elsewhere"))
	awaitLimit(t, "prefix_holds", tryLock(other, "counted/x"))
	// The count is periodic, and can include a hold that tryLock took before the quota applied.
	cluster.Eventually(t, time.Minute, "quota usage", func() error {
		var r map[string][]reportRow
		c.cli(t, &r, "quota", "usage", "prefix", "counted/")
		if len(r["usage"]) != 1 || r["usage"][0].Holds != 3 {
			return fmt.Errorf("got %+v", r)
		}
		return nil
	})
	for limit, ttl := range map[string]string{"client_sessions": "10s", "client_max_ttl": "31s"} {
		cluster.Eventually(t, time.Minute, limit, func() error {
			_ = tryLock(b, "elsewhere")() // an unused session stops counting
			_, text, code := cluster.CLI(t, nil, "lock", "run", "--endpoints", c.Endpoints()[2], "--owner", "counted",
				"--ttl", ttl, "--timeout", "1s", "elsewhere", "--", "true")
			if code != 77 || !strings.Contains(text, limit) {
				return fmt.Errorf("exit status %d: %s", code, text)
			}
			return nil
		})
	}
	if err := held[0].Release(ctx); err != nil {
		t.Fatal(err)
	}
	awaitLimit(t, "", tryLock(b, "elsewhere"))
	awaitLimit(t, "", tryLock(other, "counted/x"))

	c.set(t, "client uncounted --waiters 1")
	queued := make(chan struct{}, 1)
	go other.Lock(ctx, "counted/1", mortise.WithOnQueued(func(mortise.Queued) { queued <- struct{}{} }))
	<-queued
	awaitLimit(t, "client_waiters", func() error {
		ctx, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
		defer cancel()
		_, err := other.Lock(ctx, "counted/2")
		return err
	})
}

// A unary session counts once at all gateways, until it is closed or idle.
func (c quotaCluster) testUnarySessions(t *testing.T) {
	c.set(t, "client unary --sessions 2")
	ctx, gateways := t.Context(), []lockv1.LockServiceClient{c.locks(t, 0), c.locks(t, 1), c.locks(t, 2)}
	open := func(gateway int, ttlMS uint64) (string, error) {
		s, err := gateways[gateway].OpenSession(ctx, &lockv1.OpenSessionRequest{Client: "unary", TtlMs: &ttlMS})
		return s.GetSessionId(), err
	}
	mustOpen := func(ttlMS uint64) string {
		t.Helper()
		id, err := open(0, ttlMS)
		if err != nil {
			t.Fatal(err)
		}
		return id
	}
	closeAt := func(gateway int, id string) {
		t.Helper()
		if _, err := gateways[gateway].CloseSession(ctx, &lockv1.CloseSessionRequest{SessionId: id}); err != nil {
			t.Fatal(err)
		}
	}
	awaitCount := func(want int) {
		t.Helper()
		cluster.Eventually(t, time.Minute, fmt.Sprint(want, " sessions"), func() error {
			var r map[string][]reportRow
			c.cli(t, &r, "quota", "usage", "client", "unary")
			if len(r["usage"]) != 1 || r["usage"][0].Sessions != want {
				return fmt.Errorf("got %+v", r)
			}
			return nil
		})
	}
	first, second := mustOpen(600_000), mustOpen(600_000)
	if _, err := open(0, 600_000); reason.FromError(err) != reason.QuotaExceeded {
		t.Fatalf("third session: got %v", err)
	}
	for _, g := range gateways {
		if _, err := g.KeepAlive(ctx, &lockv1.KeepAliveRequest{SessionId: first}); err != nil {
			t.Fatal(err)
		}
	}
	awaitCount(2)
	closeAt(0, second)
	mustOpen(1000)
	closeAt(1, first)
	awaitCount(0)
}

// A client far over its rate keeps and frees its locks, but cannot flood renewals or invalid releases.
func (c quotaCluster) testUpkeep(t *testing.T) {
	ctx, locks := t.Context(), c.locks(t, 0)
	s, err := locks.OpenSession(ctx, &lockv1.OpenSessionRequest{Client: "upkeep", TtlMs: new(uint64(30_000))})
	if err != nil {
		t.Fatal(err)
	}
	acquire := func(i int) (*lockv1.AcquireResponse, error) {
		return locks.Acquire(ctx, &lockv1.AcquireRequest{
			SessionId: s.SessionId, Name: fmt.Sprint("upkeep/", i), RequestId: fmt.Sprintf("%032x", i+1),
		})
	}
	var tokens []uint64
	for i := range 10 {
		g, err := acquire(i)
		if err != nil {
			t.Fatal(err)
		}
		tokens = append(tokens, g.Token)
	}
	c.set(t, "client upkeep --rate 1")
	flood := func(desc string, call func(i int) error) {
		t.Helper()
		for i := range 1000 {
			if reason.FromError(call(i)) == reason.QuotaExceeded {
				return
			}
		}
		t.Errorf("%s are not throttled", desc)
	}
	keepAlive := func(int) error {
		_, err := locks.KeepAlive(ctx, &lockv1.KeepAliveRequest{SessionId: s.SessionId})
		return err
	}
	release := func(i int, token uint64) error {
		_, err := locks.Release(ctx,
			&lockv1.ReleaseRequest{SessionId: s.SessionId, Name: fmt.Sprint("upkeep/", i), Token: token})
		return err
	}
	flood("acquires", func(i int) error { _, err := acquire(100 + i); return err })
	flood("fast acquires", func(i int) error {
		_, err := locks.Acquire(ctx,
			&lockv1.AcquireRequest{SessionId: s.SessionId, Name: fmt.Sprint("upkeep/", i), Tier: lockv1.Tier_TIER_FAST})
		return err
	})
	flood("invalid releases", func(int) error { return release(0, 1) })
	flood("HTTP calls", func(int) error {
		r, err := http.Post("http://"+c.Servers[0].HTTP+"/v1/LockService/OpenSession", "application/json",
			strings.NewReader(`{"client":"upkeep"}`))
		if err != nil {
			return err
		}
		defer r.Body.Close()
		if body, _ := io.ReadAll(r.Body); r.StatusCode == http.StatusTooManyRequests &&
			strings.Contains(string(body), `"limit_name":"client_rate"`) && r.Header.Get("Retry-After") != "" {
			return reason.Error(codes.ResourceExhausted, reason.QuotaExceeded, "")
		}
		return nil
	})
	for i := range 5 {
		if err := keepAlive(i); err != nil {
			t.Errorf("renewal %d: %v", i, err)
		}
	}
	flood("excess renewals", keepAlive)
	for i, token := range tokens {
		if g, err := acquire(i); g.GetToken() != token {
			t.Errorf("retry of granted acquire %d: %v, %v", i, g, err)
		}
		if err := release(i, token); err != nil {
			t.Errorf("release %d: %v", i, err)
		}
	}
}

// Memory and metric series stay bounded although every lock, prefix and client has a new name and a quota.
func (c quotaCluster) testManyNames(t *testing.T) {
	c.set(t, "client many-* --rate 1000 --holds 1000 --sessions 10")
	const batch = 100 // one client in a batch takes the locks for all, which saves most of the commits
	n := int64(e2e.Pick(4000, 1_000_000))
	var next atomic.Int64
	use := func(until int64) {
		var wg sync.WaitGroup
		for i := range 96 {
			locks := c.locks(t, i)
			wg.Go(func() {
				for k := next.Add(1); k <= until; k = next.Add(1) {
					names := 0
					if k%batch == 0 {
						names = batch
					}
					if err := useOnce(t.Context(), locks, fmt.Sprint("many-", k), names); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		wg.Wait()
	}
	measure := func() (series int, heap float64) {
		for _, s := range c.Servers {
			_, body, err := cluster.Get(s.HTTP, "/metrics")
			if err != nil || strings.Contains(body, "many-") {
				t.Fatalf("the metrics are unavailable or name a client: %v", err)
			}
			series += strings.Count(body, "\nmortise_")
			heap = max(heap, liveHeap(t, s))
			if got := cluster.Metric(t, s.HTTP, "mortise_gateway_quota_accounts"); got > 1<<15+10 {
				t.Errorf("%.0f accounts", got)
			}
		}
		return series, heap / (1 << 20)
	}
	use(n / 4)
	seriesBefore, heapBefore := measure()
	use(n)
	series, heap := measure()
	e2e.Figure(t, "from %d to %d names and client names: %d to %d metric series, largest live heap %.0f to %.0f MiB",
		n/4, n, seriesBefore, series, heapBefore, heap)
	if series > seriesBefore+30 || heap > heapBefore+64 {
		t.Error("want at most 30 more series and 64 MiB more heap")
	}
}

// liveHeap returns the size of a server's heap in bytes after a collection.
func liveHeap(t *testing.T, s *cluster.Server) (size float64) {
	t.Helper()
	profile, err := e2e.HTTPGet(t.Context(), "http://"+s.PprofListen+"/debug/pprof/heap?gc=1&debug=1")
	if err == nil {
		_, rest, _ := strings.Cut(string(profile), "# HeapAlloc = ")
		_, err = fmt.Sscan(rest, &size)
	}
	if err != nil {
		t.Fatal(err)
	}
	return size
}

// useOnce opens a session under a new client name and closes it. In between, it takes the given number of locks, each
// under a new prefix.
func useOnce(ctx context.Context, locks lockv1.LockServiceClient, client string, names int) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s, err := e2e.OpenStream(ctx, locks, client)
	if err != nil {
		return err
	}
	var acquires []*lockv1.Call
	for i := range names {
		acquires = append(acquires, e2e.AcquireCall(uint64(i+1), fmt.Sprint(client, "-", i, "/lock")))
	}
	replies, err := s.Exchange(acquires...)
	if err != nil {
		return err
	}
	end := new(lockv1.CloseSessionRequest)
	for _, r := range replies {
		if tag := r.GetAcquire().GetTag(); tag != "" && !slices.Contains(end.Tags, tag) {
			end.Tags = append(end.Tags, tag)
		}
	}
	_, err = s.Exchange(lockv1.NewCall(end))
	return err
}

// Quotas and reports do not depend on any shard.
func (c quotaCluster) testMetaShardDown(t *testing.T) {
	c.set(t, "client during-outage --rate 1")
	c.Kill(c.Servers[1:]...)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for range 1000 {
		if _, err := e2e.OpenStream(ctx, c.locks(t, 0), "during-outage"); err != nil {
			var r rejections
			r.addError(err)
			if !r.has("client_rate") {
				t.Fatal(err)
			}
			cluster.Eventually(t, time.Minute, "the report", func() error {
				var r map[string][]reportRow
				c.cli(t, &r, "quota", "usage", "client", "during-outage")
				if r["usage"][0].RejectedPerS == 0 {
					return fmt.Errorf("got %+v", r)
				}
				return nil
			})
			return
		}
	}
	t.Error("the quota is not enforced")
}
