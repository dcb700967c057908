package quota

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// cluster runs meters and one ledger on virtual time. The meters sync at different phases.
type cluster struct {
	now        time.Duration
	meters     []*Meter
	ledger     *Ledger
	ledgerDown bool
	incomplete bool              // the responses may lack the counts of some shards
	holds      map[string]uint64 // the shards' counts, by subject
	// sessionReports counts the sessions in the reports that the ledger has received.
	sessionReports int
}

func newCluster(t testing.TB, gateways int, quotas ...string) *cluster {
	c := &cluster{ledger: NewLedger(0), holds: map[string]uint64{}}
	for i := range gateways {
		c.meters = append(c.meters, NewMeter(uint64(i+1)))
		c.meters[i].SetTable(NewTable(parse(t, quotas...)))
	}
	return c
}

// run calls each, which may be nil, once per millisecond.
func (c *cluster) run(d time.Duration, each func()) {
	for end := c.now + d; c.now < end; c.now += time.Millisecond {
		if each != nil {
			each()
		}
		for i, m := range c.meters {
			if (c.now+time.Duration(i)*137*time.Millisecond)%SyncInterval == 0 {
				c.sync(m)
			}
		}
	}
}

func (c *cluster) sync(m *Meter) {
	for _, q := range m.Report(c.now) {
		if c.ledgerDown {
			m.Sync(q, nil, false)
			continue
		}
		r := c.ledger.Sync(c.now, q)
		for i, a := range q.Accounts {
			r.Accounts[i].Holds = c.holds[a.Subject.Name]
			c.sessionReports += len(a.Sessions)
		}
		m.Sync(q, []*nodev1.SyncUsageResponse{r, {}}, !c.incomplete)
	}
}

// admit returns the name of the exceeded limit, or "".
func (c *cluster) admit(gateway int, r Request) string {
	f, _ := c.meters[gateway].Admit(c.now, &r)
	return f.GetDetail().GetLimitName()
}

func (c *cluster) busiest(scope Scope) []*placementv1.Usage {
	r := c.ledger.Sync(c.now, &nodev1.SyncUsageRequest{WantTraffic: true})
	q := &placementv1.GetUsageRequest{Scope: scope}
	return c.meters[0].Table().Busiest(q, []*nodev1.SyncUsageResponse{r}).Usage
}

// Slow nodes can make every sync incomplete, which must not keep ended holds in the count for ever.
func TestIncompleteSyncsKeepCountsForAMinute(t *testing.T) {
	c := newCluster(t, 1, "CLIENT c holds:1")
	var limit string
	try := func() { limit = c.admit(0, Request{Client: "c", Name: "a", Adds: Counts{Holds: 1}}) }
	c.holds["c"] = 1
	c.run(2*time.Second, try)
	c.holds["c"], c.incomplete = 0, true
	admitted := 0
	count := func() {
		try()
		if limit == "" {
			admitted++
		}
	}
	c.run(55*time.Second, count)
	early := admitted
	c.run(10*time.Second, count)
	if early > 0 || admitted == 0 {
		t.Errorf("admitted %d acquires within the minute, and %d in all", early, admitted)
	}
}

// One client offers 50 times its limit for a minute. Another stays just below the same limit.
func TestGatewaysDoNotMultiplyRate(t *testing.T) {
	const rate, period = 20, time.Minute
	for _, tc := range []struct {
		desc     string
		gateways int
		rotate   time.Duration // the time for which the greedy client stays with one gateway; 0 to use all at once
		outage   bool          // of the ledger, after two seconds
	}{
		{"one gateway", 1, 0, false},
		{"three gateways", 3, 0, false},
		{"ten gateways", 10, 0, false},
		{"rotating quickly", 10, 100 * time.Millisecond, false},
		{"rotating slowly", 10, 4 * time.Second, false},
		{"no ledger", 3, 0, true},
	} {
		c, rng := newCluster(t, tc.gateways, fmt.Sprint("CLIENT * rate:", rate)), rand.New(rand.NewPCG(1, 2))
		admitted, modestRejected := 0, 0
		c.run(period, func() {
			gateway := rng.IntN(tc.gateways)
			if tc.rotate > 0 {
				gateway = int(c.now/tc.rotate) % tc.gateways
			}
			if c.admit(gateway, Request{Client: "greedy", Name: "x/a"}) == "" {
				admitted++
			}
			const every = 60 * time.Millisecond
			if c.now%every == 0 && c.admit(int(c.now/every)%min(tc.gateways, 3), Request{Client: "modest"}) != "" {
				modestRejected++
			}
			c.ledgerDown = tc.outage && c.now > 2*time.Second
		})
		// The bound of docs/operate/quotas.md.
		bound := rate*int(period.Seconds()) + tc.gateways*(rate+rate)
		t.Logf("%s: %.2f times the limit", tc.desc, float64(admitted)/rate/period.Seconds())
		if admitted > bound || admitted < rate*55 || modestRejected > 0 {
			t.Errorf("%s: admitted %d, want %d to %d; %d rejections of the other client", tc.desc, admitted, rate*55,
				bound, modestRejected)
		}
		if tc.outage {
			continue
		}
		top, prefixes := c.busiest(Client), c.busiest(Prefix)
		if len(top) != 2 || top[0].Subject != "greedy" || top[0].Rate < 900 || top[0].RejectedRate < 850 ||
			top[1].RejectedRate > 0 || len(prefixes) != 1 || prefixes[0].Subject != "x/" {
			t.Errorf("%s: the reports are %v and %v", tc.desc, top, prefixes)
		}
	}
}

// A gateway with little traffic must not take rate from one with much.
func TestSkewedClientGetsItsRate(t *testing.T) {
	c := newCluster(t, 6, "CLIENT c rate:1200 burst:200")
	c.run(20*time.Second, func() {
		for gateway := range c.meters {
			if gateway == 0 || c.now%(100*time.Millisecond) == 0 {
				if limit := c.admit(gateway, Request{Client: "c"}); limit != "" {
					t.Fatalf("at %v, gateway %d: %s", c.now, gateway, limit)
				}
			}
		}
	})
}

func TestRejectionChargesNoQuota(t *testing.T) {
	c := newCluster(t, 1, "CLIENT c rate:1 burst:3", "PREFIX a/ rate:1 burst:2 max_min_hold_ms:60000",
		"PREFIX a/b/ rate:1 max_ttl_ms:5000")
	for i, step := range []struct {
		Request
		want string
	}{
		{Request{Name: "a/b/1", TTL: 6 * time.Second}, "prefix_max_ttl"},
		{Request{Name: "a/b/1", MinHold: time.Hour}, "prefix_max_min_hold"},
		{Request{Name: "a/b/1"}, ""},
		{Request{Name: "a/b/2"}, "prefix_rate"},
		{Request{Name: "a/1"}, ""},
		{Request{Name: "a/2"}, "prefix_rate"},
		{Request{Name: "z"}, ""},
		{Request{Name: "z"}, "client_rate"},
		{Request{Name: "a/b/1", Kind: Upkeep}, ""},
		{Request{Name: "a/b/1", Kind: Upkeep}, "prefix_rate"},
	} {
		step.Client = "c"
		if c.admit(0, step.Request) != step.want {
			t.Errorf("step %d: want %q", i, step.want)
		}
	}
}

func TestCounts(t *testing.T) {
	c := newCluster(t, 2, "CLIENT c* holds:2 sessions:2")
	acquire, open := Request{Client: "c", Adds: Counts{Holds: 1}}, Request{Client: "c", Kind: Open}
	expect := func(when string, gateway int, r Request, want string) {
		t.Helper()
		if got := c.admit(gateway, r); got != want {
			t.Errorf("%s: got %q, want %q", when, got, want)
		}
	}
	expect("first hold", 0, acquire, "")
	expect("second hold", 0, acquire, "")
	expect("before a sync", 0, acquire, "client_holds")
	c.holds["c"] = 2
	c.run(time.Minute, nil)
	expect("at a gateway that the client has not used", 1, acquire, "client_holds")
	c.meters[0].Adjust("c", "", Counts{Holds: -1})
	expect("right after a release", 0, acquire, "")
	c.holds["c"] = 3
	c.run(SyncInterval, nil)
	c.meters[0].Adjust("c", "", Counts{Holds: -100})
	expect("after repeated releases", 0, acquire, "client_holds")
	c.holds["c"] = 0
	c.run(SyncInterval, nil)
	expect("after an expiry", 0, acquire, "")

	c.meters[0].ReserveSessions("c", 2)
	c.run(time.Minute, nil)
	expect("while two sessions are being opened", 0, open, "client_sessions")
	c.meters[0].ReserveSessions("c", -1)
	expect("after an open has failed", 0, open, "")
	c.run(2*SyncInterval, nil)
	c.meters[0].ReserveSessions("c", -1)
	c.run(2*reportLifetime, nil)
	if n := c.meters[0].Accounts() + c.meters[1].Accounts() + len(c.ledger.accounts); n > 0 {
		t.Errorf("%d accounts remain", n)
	}
}

// A flood of new client names fills the table, but neither lifts the other limits nor rejects other clients.
func TestManyClientsAreBounded(t *testing.T) {
	c := newCluster(t, 1, "CLIENT * rate:1", "CLIENT named rate:1", "PREFIX p/ rate:1")
	for i := range maxAccounts + 1000 {
		if limit := c.admit(0, Request{Client: fmt.Sprint(i), Name: fmt.Sprint(i, "/")}); limit != "" {
			t.Fatalf("client %d: %s", i, limit)
		}
	}
	for _, r := range []Request{{Client: "named"}, {Client: "late", Name: "p/1"}} {
		c.admit(0, r)
		if c.admit(0, r) == "" {
			t.Errorf("%+v is not limited", r)
		}
	}
	if n := c.meters[0].Accounts(); n > maxAccounts+1 {
		t.Errorf("%d accounts", n)
	}
	c.run(2*reportLifetime, nil)
	if n := c.meters[0].Accounts() + len(c.ledger.accounts) + len(c.ledger.exhausted); n > 0 {
		t.Errorf("%d accounts remain", n)
	}
}

func TestBucketsAreBounded(t *testing.T) {
	var b Buckets[uint64]
	slow, fast := Limits{Rate: 1, Burst: 1}.Pace(), Limits{Rate: DefaultNameRate, Burst: 1}.Pace()
	for key := range uint64(2 * maxBuckets) {
		if b.Take(0, key, slow) != 0 {
			t.Fatalf("key %d was rejected", key)
		}
	}
	if len(b.byKey) > maxBuckets || b.Take(0, 0, slow) != time.Second {
		t.Errorf("%d buckets, or a full one was evicted", len(b.byKey))
	}
	for key := range uint64(2 * maxBuckets) {
		b.Take(time.Second+time.Duration(key)*10*time.Microsecond, 1<<32+key, fast)
	}
	if len(b.byKey) > 2*minSweep {
		t.Errorf("%d buckets remain", len(b.byKey))
	}
}

func BenchmarkAdmit(b *testing.B) {
	for name, quotas := range map[string][]string{"none": nil, "client": {"CLIENT * rate:10000000 burst:10000000"}} {
		b.Run(name, func(b *testing.B) {
			c := newCluster(b, 1, quotas...)
			for b.Loop() {
				c.now += time.Microsecond
				c.admit(0, Request{Client: "payouts-worker-17", Name: "invoice/INV-55102"})
			}
		})
	}
}

func TestReadsHaveTheirOwnRate(t *testing.T) {
	c := newCluster(t, 1, "CLIENT slow rate:1", "CLIENT fast rate:100")
	for client, want := range map[string]int{"slow": 20, "fast": 100} {
		for c.admit(0, Request{Client: client}) == "" {
		}
		reads := 0
		for reads <= want && c.admit(0, Request{Client: client, Kind: Read}) == "" {
			reads++
		}
		if reads != want {
			t.Errorf("%s: %d reads at once while its acquires are rejected, want %d", client, reads, want)
		}
	}
	c.run(time.Minute, func() { c.admit(0, Request{Client: "slow", Kind: Read}) })
	if limit := c.admit(0, Request{Client: "slow"}); limit != "" {
		t.Errorf("an acquire after a flood of reads exceeds %s", limit)
	}
}

func TestUsageListsQuietRejectedSubject(t *testing.T) {
	const busy = 100
	c := newCluster(t, 1, "CLIENT quiet max_ttl_ms:5000")
	c.run(5*time.Second, func() {
		n := int(c.now/time.Millisecond) % busy
		c.admit(0, Request{Client: fmt.Sprint("busy", n), Name: fmt.Sprint("busy", n, "/a")})
		if c.now%time.Second == 0 {
			c.admit(0, Request{Client: "quiet", Name: "quiet/a", TTL: time.Minute})
		}
	})
	ledgers := []*nodev1.SyncUsageResponse{c.ledger.Sync(c.now, &nodev1.SyncUsageRequest{WantTraffic: true})}
	for scope, want := range map[Scope]string{Client: "quiet", Prefix: "quiet/"} {
		q := &placementv1.GetUsageRequest{Scope: scope, Limit: 10, RejectedFirst: true}
		r := c.meters[0].Table().Busiest(q, ledgers)
		if len(r.Usage) != 10 || r.Usage[0].Subject != want || r.Usage[0].RejectedRate == 0 || r.Omitted < 50 {
			t.Errorf("rejected first: %v", r)
		}
		q.RejectedFirst = false
		if first := c.meters[0].Table().Busiest(q, ledgers).Usage[0]; first.Subject == want {
			t.Errorf("the busiest is %v", first)
		}
	}
}
