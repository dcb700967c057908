package monitor

import (
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/mortise-lock/mortise/shard"
	"github.com/prometheus/client_golang/prometheus"
)

type fixture struct {
	*Monitor
	registry *prometheus.Registry

	mu  sync.Mutex
	log strings.Builder
}

func (f *fixture) Write(line []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.log.Write(line)
}

func (f *fixture) wantLines(t *testing.T, part string, want int) {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	if got := strings.Count(f.log.String(), part); got != want {
		t.Errorf("%d lines contain %s, want %d", got, part, want)
	}
}

// lostBySubject sums the losses of each team.
func (f *fixture) lostBySubject() map[string]float64 {
	families, _ := f.Teams().Gather()
	sums := map[string]float64{}
	for _, family := range families {
		for _, m := range family.Metric {
			if family.GetName() == "mortise_team_losses_total" {
				sums[m.Label[len(m.Label)-1].GetValue()] += m.Counter.GetValue()
			}
		}
	}
	return sums
}

func newFixture(settings *placementv1.Settings) *fixture {
	f := &fixture{registry: prometheus.NewRegistry()}
	f.Monitor = New(Config{HasShards: true, Registry: f.registry, Logger: slog.New(slog.NewTextHandler(f, nil))})
	f.SetMap(&placementv1.Map{ClusterId: "c", Generation: 2, Settings: settings})
	f.SetMap(&placementv1.Map{ClusterId: "c", Generation: 1}) // the gateway lags behind the node
	return f
}

// Without access control, a team's clients can have any number of names.
func TestLossesWithoutIdentities(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(&placementv1.Settings{Quotas: &placementv1.Quotas{Quotas: []*placementv1.Quota{
			{Scope: quota.Prefix, Pattern: "a/"}, {Scope: quota.Client, Pattern: "named"},
			{Scope: quota.Client, Pattern: "host-*"},
		}}})
		lose := func(client, lock string) {
			f.Lost(1, &shard.Loss{
				Client: client, Reason: shard.ReasonExpired, Holds: 1, Listed: []shard.LostHold{{Name: lock}},
			})
		}
		const many = 100_000
		for i := range many {
			lose(fmt.Sprint("host-", i), "a/x")
		}
		lose("modest", "b/x")
		f.Lost(1, &shard.Loss{
			Client: "large", Reason: shard.ReasonExpired, Holds: 2000,
			Unlisted: []shard.PrefixHolds{{Prefix: "a/", Holds: 7}},
		})
		time.Sleep(2 * summaryDelay)
		f.wantLines(t, "lock=a/x", lossBurst)
		f.wantLines(t, fmt.Sprintf("suppressed=%d first_client=host-%d scope=prefix", many-lossBurst, lossBurst), 1)
		f.wantLines(t, "lock=b/x", 1)
		f.wantLines(t, "holds=2000", 1)

		for i := range many {
			lose(fmt.Sprint("host-", i), "c/x")
		}
		lose("named", "d/x")
		f.wantLines(t, "lock=c/x", sharedBudgets*lossBurst)
		f.wantLines(t, "lock=d/x", 1)
		want := map[string]float64{"a/": many + 7, "named": 1, otherClients: 2*many + 2001}
		if got := f.lostBySubject(); !maps.Equal(got, want) {
			t.Errorf("got losses %v, want %v", got, want)
		}
	})
}

func TestFullResources(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		identities := []*placementv1.Identity{{Name: "a"}}
		f := newFixture(&placementv1.Settings{Policy: &placementv1.Policy{Identities: identities}})
		owner := fmt.Sprintf("owner:%012x", uint64(shard.OwnerOf("a")))
		for range 2 {
			f.Record([]share.Sample{
				{Resource: "r", Used: 90, Capacity: 100, Account: "modest", AccountUsed: 1},
				{Resource: "r", Used: 80, Capacity: 100, Account: owner, AccountUsed: 80, Denials: 3},
			})
		}
		f.Record([]share.Sample{{Resource: "r", Capacity: 100}})
		time.Sleep(fullFor - time.Second)
		if got := f.FullResources(); len(got) != 1 || got[0].Account != "a" || got[0].Denials != 6 {
			t.Errorf("got %v, want identity a and 6 denials", got)
		}
		f.wantLines(t, "resource=r used=80 capacity=100 account=a", 1)
		time.Sleep(time.Second)
		if got := f.FullResources(); len(got) > 0 {
			t.Errorf("got %v a minute after the last denial", got)
		}
	})
}
