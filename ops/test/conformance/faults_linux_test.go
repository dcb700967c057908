package conformance

import (
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/ops/test/wan"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// fault is a scenario, which runs once per subject, and the changes to the cluster that all subjects share. The n-th
// call of step returns once every subject has made it and steps[n] has been applied.
type fault struct {
	name     string
	scenario func(t *testing.T, s *subject, step func())
	steps    []func(*world)
}

// faults run in this order. The freeze ends the sessions of the standalone gateway, which has no region, so that all
// holders have their home shards in "eu" when the link is cut.
var faults = []fault{
	{"killed gateway", killedGateway, []func(*world){func(w *world) { w.Kill(w.gateway) }}},
	{"dropped response", droppedResponse, nil},
	{"migrating name", migratingName, []func(*world){func(w *world) { w.pin("moving/") }}},
	{"frozen client", frozenClient, nil},
	{"cut region", cutRegion, []func(*world){
		func(w *world) { w.setLink(wan.Link{Cut: true}) },
		func(w *world) { w.setLink(healthyLink) },
	}},
	{"cut home", cutHome, []func(*world){
		func(w *world) { w.setLink(wan.Link{Cut: true}) },
		func(w *world) { w.setLink(healthyLink) },
	}},
}

// await reads a lock until it has the given numbers of holders and waiters.
func (s *subject) await(t *testing.T, name string, holders, waiters int) (d *lockv1.DescribeResponse) {
	t.Helper()
	desc := fmt.Sprintf("%s to have %d holders and %d waiters", name, holders, waiters)
	cluster.Eventually(t, stepTimeout, desc, func() error {
		if d = s.w.describe(s.log, name); d == nil || len(d.Holders) != holders || int(d.Waiters) != waiters {
			return fmt.Errorf("got %v", d)
		}
		return nil
	})
	return d
}

// enqueue starts an acquire of a lock that has one holder, and waits until it is at the given position, from 1.
func (s *subject) enqueue(t *testing.T, p *process, name string, position int) *acquire {
	t.Helper()
	a := p.start(command{Name: name})
	s.await(t, name, 1, position)
	a.record(history.Waiting, 0, 0, 0)
	return a
}

// survives checks that a hold and a queue position outlast a disruption by more than a TTL.
func (s *subject) survives(t *testing.T, prefix string, disrupt func()) {
	held, blocker := s.holder.lock(t, prefix+"/held"), s.rival.lock(t, prefix+"/queue")
	first := s.enqueue(t, s.holder, prefix+"/queue", 1)
	second := s.enqueue(t, s.rival, prefix+"/queue", 2)
	disrupt()
	isClosed(held.done, ttl)
	s.await(t, prefix+"/held", 1, 0)
	held.unlock(t)
	blocker.unlock(t)
	first.granted(t).unlock(t)
	second.granted(t).unlock(t)
}

func killedGateway(t *testing.T, s *subject, kill func()) {
	s.survives(t, "killed/"+s.name, func() {
		if got, want := s.proxy.busiest(), s.addresses(s.w.gateway)[0]; got != want {
			t.Errorf("the holder uses the gateway %s, not %s, which is to be killed", got, want)
		}
		kill()
	})
}

func migratingName(t *testing.T, s *subject, migrate func()) {
	prefix := "moving/" + s.name
	s.survives(t, prefix, func() {
		before := s.await(t, prefix+"/held", 1, 0).Shard
		if migrate(); s.await(t, prefix+"/held", 1, 0).Shard == before {
			t.Errorf("the lock is still in shard %d", before)
		}
	})
}

// droppedResponse loses the response to an acquire that was granted. A retry must return that grant, and an acquire
// that gives up must free the lock.
func droppedResponse(t *testing.T, s *subject, _ func()) {
	defer s.proxy.restore()
	prefix := "dropped/" + s.name
	anchor := s.holder.lock(t, prefix+"/anchor") // keeps the session alive, so that no expiry hides an orphan

	s.proxy.dropResponses(prefix + "/retried")
	retried := s.holder.start(command{Name: prefix + "/retried"})
	token := s.await(t, prefix+"/retried", 1, 0).Holders[0].Token
	s.proxy.restore()
	if retried.granted(t).token != token {
		t.Errorf("the retry returned token %d, want the first attempt's %d", retried.token, token)
	}
	retried.unlock(t)

	s.proxy.dropResponses(prefix + "/abandoned")
	abandoned := s.holder.start(command{Name: prefix + "/abandoned", TimeoutMS: time.Second.Milliseconds()})
	s.await(t, prefix+"/abandoned", 1, 0)
	if abandoned.await(t, abandoned.returned, "the timeout"); abandoned.token != 0 {
		t.Fatal("the acquire was granted although its responses were dropped")
	}
	s.proxy.restore()
	s.await(t, prefix+"/abandoned", 0, 0)
	anchor.unlock(t)
}

// frozenClient stops the holder until the rival has its locks. One was granted before the freeze. The grant of the
// other waits in the holder's socket buffer until its lease has ended.
func frozenClient(t *testing.T, s *subject, _ func()) {
	early, late := "frozen/"+s.name+"/early", "frozen/"+s.name+"/late"
	held, blocker := s.holder.lock(t, early), s.rival.lock(t, late)
	waiting := s.holder.start(command{Name: late})
	s.await(t, late, 1, 1)
	s.holder.freeze()
	defer s.holder.resume()
	blocker.unlock(t)
	successors := []*acquire{s.rival.lock(t, early), s.rival.lock(t, late)}
	s.holder.resume()
	held.requireLost(t)
	s.holder.lock(t, "frozen/"+s.name+"/next").unlock(t)
	for _, a := range successors {
		a.unlock(t)
	}
	// If the grant arrived just before the freeze took effect, it has been lost.
	waiting.granted(t).startRelease()
	waiting.await(t, waiting.done, "the release")
}

// cutRegion separates the holder from two of its three locks, so that its renewals cover only some shards.
func cutRegion(t *testing.T, s *subject, step func()) {
	local := s.holder.lock(t, "cut/"+s.name)
	polled := s.holder.lock(t, "us/"+s.name+"/polled")
	signalled := s.holder.start(command{Name: "us/" + s.name + "/signalled", Signal: true}).granted(t)
	step()
	successors := []*acquire{s.rival.lock(t, polled.base.Name), s.rival.lock(t, signalled.base.Name)}
	isClosed(local.done, ttl/4) // by now the local lease too depends on a renewal during the cut
	step()
	polled.requireLost(t)
	signalled.requireLost(t)
	for _, a := range successors {
		a.unlock(t)
	}
	// The session has expired in "us" only. The client must acquire there again, and keep its local lock.
	s.holder.lock(t, polled.base.Name).unlock(t)
	local.unlock(t)
}

// cutHome separates a client from the gateway and the region in which it opened its session. Its locks are in the other
// region, where it must keep one and acquire another.
func cutHome(t *testing.T, s *subject, step func()) {
	gateways := s.addresses(s.w.us[0], s.w.eu[0])
	proxy := startProxy(t, gateways)
	p := startProcess(t, s.language, s.name+"-traveller", ttl, s.log, proxy.endpoints)
	held := p.lock(t, "home/"+s.name+"/held")
	step()
	proxy.block(gateways[0])
	isClosed(held.done, ttl)
	p.lock(t, "home/"+s.name+"/next").unlock(t)
	held.unlock(t)
	step()
	p.stop()
}
