//go:build system

package conformance

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"sync"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/checker"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// holders are clients of all SDKs that must keep their locks, and whose calls must complete.
type holders struct {
	w       *world
	log     *history.Log
	clients []*process
	slowest time.Duration // the longest round of calls during a fault
	held    []*acquire
}

// startHolders starts two clients per SDK at each of the gateways. One knows only that gateway. The other knows all the
// known ones, and begins with that gateway.
func (w *world) startHolders(known []*cluster.Server, gateways ...*cluster.Server) *holders {
	h := &holders{w: w, log: &history.Log{}}
	for _, g := range gateways {
		i := slices.Index(known, g)
		for _, l := range languages {
			all := startProxy(w.T, l.addresses(slices.Concat(known[i:], known[:i])...)).endpoints
			h.clients = append(h.clients,
				startProcess(w.T, l, l.name+"-only-"+g.Name, linkTTL, h.log, l.addresses(g)),
				startProcess(w.T, l, l.name+"-first-"+g.Name, linkTTL, h.log, all))
		}
	}
	return h
}

// names returns names with a prefix by shard: at least n, and equally many for each shard that owns names.
func (w *world) names(prefix string, n int) map[uint32][]string {
	m := w.Status().Map
	owners := slices.DeleteFunc(slices.Clone(m.Shards), func(s *placementv1.Shard) bool { return len(s.Owns) == 0 })
	out := map[uint32][]string{}
	for _, s := range owners {
		for i := 0; len(out[s.Id])*len(owners) < n; i++ {
			name := fmt.Sprint(prefix, i)
			if slices.ContainsFunc(placement.Selectors(s), func(x shard.Selector) bool { return x.Contains(name) }) {
				out[s.Id] = append(out[s.Id], name)
			}
		}
	}
	return out
}

// hold makes each client acquire at least n locks, in all shards, and returns their names.
func (h *holders) hold(prefix string, n int) (all []string) {
	for _, p := range h.clients {
		for _, names := range h.w.names(fmt.Sprint(prefix, p.index, "/"), n) {
			all = append(all, names...)
			for _, name := range names {
				h.held = append(h.held, p.start(command{Name: name, Signal: true}))
			}
		}
	}
	for _, a := range h.held {
		a.granted(h.w.T)
	}
	return all
}

// outlast returns once a cut that has just begun has lasted for minCut. At both ends of that time, all clients acquire
// and release the names. They compete for them, so a grant also shows that the previous release took effect.
func (h *holders) outlast(names map[uint32][]string) {
	end := time.After(minCut)
	if h.call(names) {
		<-end
		h.call(names)
	}
}

// call makes each client acquire and release each name, and reports whether all calls completed.
func (h *holders) call(names map[uint32][]string) bool {
	var (
		calls  sync.WaitGroup
		mu     sync.Mutex
		failed = map[string][]uint32{} // shards by client
	)
	start := time.Now()
	for _, p := range h.clients {
		for id := range names {
			calls.Go(func() {
				if p.pair(names[id][0]) == nil {
					return
				}
				mu.Lock()
				defer mu.Unlock()
				failed[p.Name] = append(failed[p.Name], id)
			})
		}
	}
	calls.Wait()
	h.slowest = max(h.slowest, time.Since(start))
	if len(failed) > 0 {
		h.w.T.Errorf("acquires or releases failed during the fault; shards by client: %v", failed)
	}
	return len(failed) == 0
}

// relayInUse matches the gauges of relayed nodes, unless they are zero.
var relayInUse = regexp.MustCompile(`(?m)^mortise_\w+_relayed [1-9].*`)

// finish requires the clients to keep their locks until a TTL after the servers have returned to the healed link. It
// then releases them.
func (h *holders) finish() {
	t := h.w.T
	for _, s := range h.w.Servers {
		cluster.Eventually(t, stepTimeout, s.Name+" to use no relay", func() error {
			_, metrics, err := cluster.Get(s.HTTP, "/metrics")
			if line := relayInUse.FindString(metrics); line != "" {
				time.Sleep(500 * time.Millisecond)
				return errors.New(line)
			}
			return err
		})
	}
	time.Sleep(linkTTL)
	h.release()
}

// release requires that the clients still have their locks. It then stops the clients and checks their history.
func (h *holders) release() {
	t := h.w.T
	for _, a := range h.held {
		a.startRelease()
	}
	var lost []*acquire
	byClient := map[string]int{}
	for _, a := range h.held {
		a.await(t, a.done, "the release")
		if a.lost {
			lost = append(lost, a)
			byClient[a.p.Name]++
		}
	}
	if len(lost) > 0 {
		reportLosses(t, lost, "%d of %d locks were lost: %v", len(lost), len(h.held), byClient)
	}
	for _, p := range h.clients {
		p.stop()
	}
	for _, v := range checker.Check(h.log.Events(), checker.Options{}) {
		t.Error(v)
	}
	t.Logf("figure: %d clients kept %d of %d locks; a round of calls during the fault took at most %v", len(h.clients),
		len(h.held)-len(lost), len(h.held), h.slowest.Round(100*time.Millisecond))
}
