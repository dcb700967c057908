//go:build system

package isolation

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

const hostilePolicy = `
identities:
  - name: victim
    certificates: [victim]
    grants:
      - {prefix: victim/, verbs: [acquire, read]}
      - {prefix: shared/, verbs: [acquire]}
  - name: hostile
    certificates: [hostile]
    grants:
      - {prefix: hostile, verbs: [acquire, read]}
      - {prefix: shared/, verbs: [acquire]}
      - {prefix: victim/, verbs: [read]}
`

// hostileCluster is a node with two tenants.
type hostileCluster struct {
	fixture.TenantCluster
	hostile, victim lockv1.LockServiceClient
}

// TestHostileTenant uses only permitted operations to evade a quota or to harm another tenant.
func TestHostileTenant(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := new(hostileCluster)
	c.Cluster = cluster.StartSecure(t, cluster.NodeSpec{
		Name: "n1", ExtraConfig: fmt.Sprintf("auth: {superusers: [%s]}\n", cluster.Admin),
	})
	c.Apply(t, cluster.Admin, hostilePolicy)
	c.hostile, c.victim = c.Locks("hostile"), c.Locks("victim")
	t.Run("computes a fast token", c.computeFastToken)
	t.Run("reads a prefix with a quota", c.floodReads)
	t.Run("injects into reports", c.injectPrefix)
	t.Run("lists too many tags", c.floodTags)
	t.Run("releases fast locks that do not exist", c.floodFastMisses)
	t.Run("writes to the log over quota", c.floodLog)
}

func (c *hostileCluster) stream(t *testing.T) *e2e.RawStream {
	return e2e.Must(e2e.OpenStream(t.Context(), c.hostile, "hostile"))(t)
}

// Request IDs are often derived from a job's ID, and a rejected acquire names the holder.
func (c *hostileCluster) computeFastToken(t *testing.T) {
	id := bytes.Repeat([]byte{1}, 16)
	req := &lockv1.AcquireRequest{Name: "shared/job", Tier: lockv1.Tier_TIER_FAST, RequestId: fmt.Sprintf("%x", id)}
	grant := e2e.Must(c.victim.Acquire(t.Context(), req))(t)
	holder := e2e.Must(c.hostile.Acquire(t.Context(), req))(t).Holders[0].Client
	sum := sha256.Sum256(slices.Concat(make([]byte, 16), id, []byte(holder)))
	_, err := c.hostile.Release(t.Context(), &lockv1.ReleaseRequest{
		Name: req.Name, Tier: req.Tier, Token: fast.NewToken(binary.BigEndian.Uint64(sum[:])),
	})
	if reason.FromError(err) != reason.TokenNotCurrent {
		t.Errorf("release with a computed token: %v", err)
	}
	if retry := e2e.Must(c.victim.Acquire(t.Context(), req))(t); retry.Token != grant.Token {
		t.Errorf("a retry got %v, want token %d", retry, grant.Token)
	}
}

func (c *hostileCluster) floodReads(t *testing.T) {
	session := e2e.Must(c.victim.OpenSession(t.Context(), &lockv1.OpenSessionRequest{Client: "victim"}))(t).SessionId
	c.CLIAs(t, cluster.Admin, "quota set --yes prefix victim/ --rate 1 --burst 5", 0, "")
	s := c.stream(t)
	for range 20 {
		_, _ = c.hostile.Describe(t.Context(), &lockv1.DescribeRequest{Name: "victim/1"})
		s.Do(t, e2e.FastCall(fast.Op{Verb: fast.Describe, Name: "victim/1"}))
	}
	for range 3 {
		e2e.Must(c.victim.Acquire(t.Context(), &lockv1.AcquireRequest{SessionId: session, Name: "victim/1"}))(t)
	}
}

func (c *hostileCluster) injectPrefix(t *testing.T) {
	cluster.Eventually(t, time.Minute, "hot prefixes", func() error {
		for _, name := range []string{"hostile\x1b[2J/1", "hostile-valid/1"} {
			_, _ = c.hostile.Describe(t.Context(), &lockv1.DescribeRequest{Name: name})
		}
		out := c.CLIAs(t, cluster.Admin, "hot prefixes", 0, "")
		if strings.Contains(out, "[2J") {
			t.Fatalf("the report has an invalid name: %q", out)
		} else if !strings.Contains(out, "hostile-valid/") {
			return fmt.Errorf("got %s", out)
		}
		return nil
	})
}

// Each entry has a few bytes on the wire, and is processed on the event loop that all clients share.
func (c *hostileCluster) floodTags(t *testing.T) {
	tags := map[string]uint64{}
	for i := range 16_385 {
		tags[fmt.Sprint(i)] = 0
	}
	r := c.stream(t).Do(t, e2e.KeepAliveCall(&lockv1.KeepAliveRequest{Tags: tags}))
	if d := r.GetFailure().GetDetail(); d.GetField() != "tags" || !strings.Contains(d.GetRule(), "16384") {
		t.Errorf("got %v", r)
	}
}

// No quota rejects a fast release, so the stream's reader must slow down. The bound holds on a machine of any speed.
func (c *hostileCluster) floodFastMisses(t *testing.T) {
	const frames, perFrame, allowedRate, allowedBurst = 16, 1000, 5000, 4096
	release := e2e.FastCall(fast.Op{Verb: fast.Release, Name: "hostile/1", Token: 1})
	s, started := c.stream(t), time.Now()
	for range frames {
		e2e.Must(s.Exchange(slices.Repeat([]*lockv1.Call{release}, perFrame)...))(t)
	}
	if took := time.Since(started); frames*perFrame > allowedBurst+2*perFrame+allowedRate*took.Seconds() {
		t.Errorf("%d invalid releases took only %v", frames*perFrame, took)
	}
	reports := placementv1.NewPlacementServiceClient(c.DialAs(cluster.Admin, c.GRPC))
	cluster.Eventually(t, 5*time.Second, "the flood in the report", func() error {
		r, err := reports.GetUsage(t.Context(), &placementv1.GetUsageRequest{Scope: quota.Client, Subject: "hostile"})
		if err != nil || r.Usage[0].Rate < 200 {
			return fmt.Errorf("got %v, %w", r, err)
		}
		return nil
	})
}

// floodLog repeats the operations that a quota spares because they concern a hold or wait.
func (c *hostileCluster) floodLog(t *testing.T) {
	const repeats = 300
	s := c.stream(t)
	resent, wait := e2e.AcquireCall(1, "hostile/1"), e2e.WaitCall(2, "hostile/1")
	token := s.Do(t, resent).GetAcquire().GetToken()
	if r := s.Do(t, wait); !r.GetAcquire().GetQueued() {
		t.Fatalf("got %v, want a wait", r)
	}
	resent.GetAcquire().FirstAttempt, wait.GetAcquire().FirstAttempt = false, false
	c.CLIAs(t, cluster.Admin, "quota set --yes client hostile --rate 1", 0, "")
	commands := func() (n float64) {
		time.Sleep(time.Second) // the metric lags
		_, body, err := c.Get(c.Servers[0].HTTP, "/metrics")
		_, body, _ = strings.Cut(e2e.Must(body, err)(t), "\nmortise_node_commands_total ")
		e2e.Must(fmt.Sscan(body, &n))(t)
		return n
	}
	before := commands()
	flood := func(desc string, send func()) {
		started := time.Now()
		for range repeats {
			send()
		}
		after := commands()
		if got, limit := after-before, 40+4*time.Since(started).Seconds(); got > limit {
			t.Errorf("%d %s at a quota of 1/s made %.0f log commands, want at most %.0f", repeats, desc, got, limit)
		}
		before = after
	}
	flood("releases with a wrong seq", func() { s.Do(t, e2e.ReleaseCall(99, "hostile/1", token)) })
	flood("resent acquires of a hold", func() { s.Do(t, resent) })
	flood("duplicates of a wait", func() {
		if err := s.Send(wait); err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * time.Millisecond)
	})
	e2e.Must(c.hostile.Release(t.Context(), &lockv1.ReleaseRequest{Name: "hostile/1", Token: token}))(t)
}
