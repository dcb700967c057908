package driver

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/locality"
)

// remoteCallersEnv adds region us, 80 ms away, whose callers acquire names under orders/, which is pinned to
// eu.
func (c *cluster) remoteCallersEnv(ctx context.Context) Env {
	for _, cmd := range []placement.Command{
		&placementv1.AddNodeCommand{
			Node: &placementv1.Node{JoinNonce: 1, Name: "far", Address: "far:7422", Region: "us"},
		},
		&placementv1.AddNodeCommand{
			Node: &placementv1.Node{JoinNonce: 2, Name: "far2", Address: "far2:7422", Region: "us"},
		},
		&placementv1.AddNodeCommand{
			Node: &placementv1.Node{JoinNonce: 3, Name: "far3", Address: "far3:7422", Region: "us"},
		},
		// This region is too small to be a home region.
		&placementv1.AddNodeCommand{
			Node: &placementv1.Node{JoinNonce: 4, Name: "tie", Address: "tie:7422", Region: "tie"},
		},
		&placementv1.SetPinRequest{Prefix: "orders/", Region: "eu", Automatic: new(true), Actor: "ana"},
	} {
		if _, err := c.propose(ctx, cmd); err != nil {
			c.t.Fatal(err)
		}
	}
	e := c.env()
	e.RoundInterval = 4 * time.Second // the tests cover hours
	e.Load = func(ctx context.Context, node uint64) (*nodev1.LoadResponse, error) {
		r, err := c.load(ctx, node)
		if err != nil || node != 1 {
			return r, err
		}
		var latency locality.Histogram
		latency.Observe(84*time.Millisecond, 6000)
		r.Rtts = []*nodev1.RegionRTT{{Region: "eu", RttUs: 1000}, {Region: "us", RttUs: 80_000}}
		r.CallersWindowMs, r.Callers = 60_000, []*nodev1.CallerCount{{
			Prefix: "orders/", Region: "us", Acquires: 6000, ErrorBound: 60,
			LatencyBuckets: latency.Counts[:], LatencySumUs: uint64(latency.Sum.Microseconds()),
		}}
		return r, nil
	}
	return e
}

// runWithRemoteCallers is like run, with remoteCallersEnv.
func runWithRemoteCallers(t *testing.T, test func(*cluster, *Driver)) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 2)
		ctx, cancel := context.WithCancel(t.Context())
		d := New(c.remoteCallersEnv(ctx))
		done := make(chan struct{})
		go func() {
			defer close(done)
			d.Run(ctx, 1)
		}()
		test(c, d)
		cancel()
		<-done
	})
}

func TestListPinsReportsCallers(t *testing.T) {
	runWithRemoteCallers(t, func(_ *cluster, d *Driver) {
		advance(10 * time.Second)
		r, err := d.ListPins(t.Context(), nil)
		if err != nil {
			t.Fatal(err)
		}
		if len(r.Callers) != 1 || len(r.Suggestions) != 1 || len(r.Rtts) != 2 {
			t.Fatalf("got %v", r)
		}
		x := r.Callers[0]
		if x.Prefix != "orders/" || x.Region != "eu" || len(x.From) != 1 || x.From[0].Region != "us" ||
			x.From[0].Acquires != 100 || x.From[0].ErrorBound != 1 ||
			x.From[0].P50Us < 80_000 || x.From[0].P99Us > 100_000 {
			t.Errorf("callers: %v", x)
		}
		if s := r.Suggestions[0]; s.Prefix != "orders/" || s.FromRegion != "eu" || s.ToRegion != "us" ||
			s.FasterRate != 99 || s.SlowerRate != 0 || s.CurrentLatencyMs != 84 || s.ProjectedLatencyMs != 4 ||
			s.Text == "" {
			t.Errorf("suggestion: %v", s)
		}
		if w := r.Rtts[1]; w.FromRegion != "us" || w.ToRegion != "eu" || w.RttUs != 80_000 {
			t.Errorf("got RTT %v, want 80 ms from us to eu", w)
		}
	})
}

// A single-node region is not a candidate for automatic pins.
func TestSmallRegionIsIneligible(t *testing.T) {
	runWithRemoteCallers(t, func(_ *cluster, d *Driver) {
		advance(10 * time.Second)
		if err := d.withTerm(func(lt *leaderTerm) error {
			if r := lt.ctl.Callers(d.env.Now()).Regions; !slices.Equal(r, []string{"eu", "us"}) {
				t.Errorf("got candidate regions %v, want eu and us", r)
			}
			return nil
		}); err != nil {
			t.Error(err)
		}
	})
}

// An automatic pin follows its callers, but not while the balancer is paused.
func TestAutomaticPin(t *testing.T) {
	runWithRemoteCallers(t, func(c *cluster, d *Driver) {
		pause := func(actor string) {
			t.Helper()
			if _, err := c.propose(t.Context(), balanceUpdate(&placementv1.Balance{PausedBy: actor})); err != nil {
				t.Fatal(err)
			}
		}
		home := func() *placementv1.Pin {
			return placement.PinOf(c.currentMap(), "orders/1")
		}
		pause("ana")
		advance(locality.MoveCooldown + time.Minute)
		if p := home(); p.Region != "eu" {
			t.Fatalf("moved while paused: %v", p)
		}
		pause("")
		advance(locality.MinBetterDuration + time.Minute)
		if p := home(); p.Region != "us" || !p.Automatic || p.Actor != "" || p.Reason == "" {
			t.Errorf("got pin %v, want an automatic pin to us", p)
		}
		if s := c.status(d); !slices.ContainsFunc(s.Events, func(e *placementv1.PlacementEvent) bool {
			return strings.Contains(e.Text, `pinned "orders/" to us`)
		}) {
			t.Errorf("no pin event in %v", s.Events)
		}
	})
}
