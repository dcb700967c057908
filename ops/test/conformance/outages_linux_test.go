//go:build system

package conformance

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// outageTTL is long enough that a hold which ends during a case was ended by its client.
const outageTTL = time.Minute

// isolateLast cuts the last of three nodes off from the others, and waits until those serve all shards.
func (w *world) isolateLast() (heal func()) {
	canaries := w.names("probe/", 1)
	heal = w.cut(slices.Concat(link{0, 2}.both(), link{1, 2}.both()))
	for _, names := range canaries {
		(&subject{w: w, log: w.log}).await(w.T, names[0], 0, 0)
	}
	return heal
}

// lockAll acquires one lock in each shard.
func (p *process) lockAll(t *testing.T, names map[uint32][]string) (held []*acquire) {
	t.Helper()
	for _, inShard := range names {
		held = append(held, p.start(command{Name: inShard[0], Signal: true}).granted(t))
	}
	return held
}

// closeAtCutOffGateway closes clients whose first two endpoints reach no quorum. They must free their locks through
// the third.
func closeAtCutOffGateway(w *world) {
	t := w.T
	var subjects []*subject
	var held []*acquire
	for _, l := range languages {
		gateways := l.addresses(w.Servers[2], w.Servers[2], w.Servers[0])
		s := &subject{language: l, w: w, log: w.log, proxy: startProxy(t, gateways)}
		s.proxy.set(condition{down: true}, gateways[2])
		s.holder = startProcess(t, l, l.name, outageTTL, w.log, s.proxy.endpoints, w.env...)
		held = append(held, s.holder.lockAll(t, w.names("closed/"+l.name, 1))...)
		subjects = append(subjects, s)
	}
	heal := w.isolateLast()
	for _, s := range subjects {
		s.proxy.set(condition{}, s.addresses(w.Servers[0])...)
		s.holder.close()
	}
	for _, s := range subjects {
		s.holder.stop()
	}
	for _, a := range held {
		cluster.Eventually(t, outageTTL/6, a.base.Name+" to be free", func() error {
			if d := w.describe(w.log, a.base.Name); d == nil || len(d.Holders) > 0 {
				return fmt.Errorf("got %v", d)
			}
			return nil
		})
	}
	heal()
	w.WaitCaughtUp(stepTimeout)
}

// recoverFromLast restarts all shards from the last of three nodes.
func (w *world) recoverFromLast(id string) {
	t := w.T
	w.GRPC, w.HTTP = w.Servers[2].GRPC, w.Servers[2].HTTP
	cluster.Eventually(t, time.Minute, "mortise recover", func() error { // it waits for the shards to be leaderless
		out, errs, status := cluster.CLI(t, w.ClientEnv(cluster.Admin), "recover", "--unsafe", "--yes", "--cluster", id)
		if status != 0 {
			time.Sleep(time.Second)
			return fmt.Errorf("exit status %d: %s%s", status, out, errs)
		}
		return nil
	})
}

// disasterRecovery recovers the cluster from a node that has missed the clients' last calls. That restores holds that
// they released, and drops holds and sessions that they have. They must notice both, and acquire in every shard again.
func disasterRecovery(w *world) {
	t, id := w.T, w.Status().Map.ClusterId
	type client struct {
		old, young *process // the survivor knows only the session of the old one
		released   []*acquire
		missed     []*acquire
		names      map[string]map[uint32][]string
	}
	var clients []*client
	for _, l := range languages {
		c := &client{names: map[string]map[uint32][]string{}}
		for _, use := range []string{"kept", "released", "missed", "young"} {
			c.names[use] = w.names(l.name+"/"+use, 1)
		}
		c.old = startProcess(t, l, l.name+"-old", outageTTL/2, w.log, l.addresses(w.Servers...), w.env...)
		c.old.lockAll(t, c.names["kept"])
		c.released = c.old.lockAll(t, c.names["released"])
		clients = append(clients, c)
	}
	w.WaitCaughtUp(stepTimeout)
	w.isolateLast() // the link stays cut, or the kernel would still deliver what the killed nodes have sent
	for i, c := range clients {
		l := languages[i]
		for _, a := range c.released {
			a.unlock(t)
		}
		c.young = startProcess(t, l, l.name+"-young", outageTTL/2, w.log, l.addresses(w.Servers...), w.env...)
		c.missed = slices.Concat(c.old.lockAll(t, c.names["missed"]), c.young.lockAll(t, c.names["young"]))
	}
	w.Kill(w.Servers[:2]...)
	w.recoverFromLast(id)
	for _, c := range clients {
		// These wait for the restored holds, which only their client can end while it keeps its session.
		again := c.young.lockAll(t, c.names["released"])
		for _, a := range c.missed {
			a.requireLost(t)
		}
		for _, a := range slices.Concat(again, c.old.lockAll(t, c.names["missed"])) {
			a.unlock(t)
		}
	}
	for _, c := range clients {
		c.old.stop()
		c.young.stop()
	}
}
