//go:build system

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

// faults run in this order.
var faults = []fault{
	{"killed gateway", killedGateway, []func(*world){func(w *world) { w.Kill(w.gateway) }}},
	{"dropped response", droppedResponse, nil},
	{"migrating name", migratingName, []func(*world){func(w *world) { w.pin("moving/") }}},
	{"frozen client", frozenClient, nil},
	{"cut region", cutRegion, []func(*world){
		func(w *world) { w.setLink(wan.Link{Cut: true}) },
		func(w *world) { w.setLink(healthyLink) },
	}},
	{"cut origin", cutOrigin, []func(*world){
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
		s.proxy.set(condition{}, s.addresses(s.w.eu...)...)
		kill()
	})
}

func migratingName(t *testing.T, s *subject, migrate func()) {
	prefix := "moving/" + s.name
	s.survives(t, prefix, func() {
		before := s.await(t, prefix+"/held", 1, 0).Shard
		migrate()
		if s.await(t, prefix+"/held", 1, 0).Shard == before {
			t.Errorf("the lock is still in shard %d", before)
		}
	})
}

// droppedResponse loses the response to an acquire that was granted. A retry must return that grant, and an acquire
// that gives up must free the lock.
func droppedResponse(t *testing.T, s *subject, _ func()) {
	prefix, gateways := "dropped/"+s.name, s.addresses(s.w.eu[0])
	proxy := startProxy(t, gateways)
	p := startProcess(t, s.language, s.name+"-deaf", longTTL, s.log, proxy.endpoints, s.w.env...)
	anchor := p.lock(t, prefix+"/anchor") // opens a session and a connection

	proxy.set(condition{mute: true}, gateways...)
	retried := p.start(command{Name: prefix + "/retried"})
	token := s.await(t, prefix+"/retried", 1, 0).Holders[0].Token
	proxy.set(condition{}, gateways...)
	if retried.granted(t).token != token {
		t.Errorf("the retry returned token %d, want the first attempt's %d", retried.token, token)
	}
	retried.unlock(t)

	proxy.set(condition{mute: true}, gateways...)
	abandoned := p.start(command{Name: prefix + "/abandoned", TimeoutMS: linkTTL.Milliseconds()})
	s.await(t, prefix+"/abandoned", 1, 0)
	abandoned.await(t, abandoned.returned, "the timeout")
	if abandoned.token != 0 {
		t.Fatal("the acquire was granted although its responses were dropped")
	}
	proxy.set(condition{}, gateways...)
	s.await(t, prefix+"/abandoned", 0, 0)
	anchor.unlock(t)
	p.stop()
}

// frozenClient stops the holder until the rival has its locks. One was granted before the freeze. The grants of the
// others wait in the holder's socket buffer until their leases have ended.
func frozenClient(t *testing.T, s *subject, _ func()) {
	prefix := "frozen/" + s.name
	held := s.holder.lock(t, prefix+"/early")
	var blockers, waiting []*acquire
	for i := range 3 { // staggered, so that the freeze finds at least one poll blocked at the gateway
		name := fmt.Sprint(prefix, "/late", i)
		blockers = append(blockers, s.rival.lock(t, name))
		waiting = append(waiting, s.holder.start(command{Name: name}))
		s.await(t, name, 1, 1)
		time.Sleep(ttl / 20)
	}
	s.holder.freeze()
	defer s.holder.resume()
	for _, a := range blockers {
		a.startRelease()
	}
	var successors []*acquire
	for _, a := range append(blockers, held) {
		successors = append(successors, s.rival.lock(t, a.base.Name))
	}
	s.holder.resume()
	held.requireLost(t)
	s.holder.lock(t, prefix+"/next").unlock(t)
	for _, a := range successors {
		a.unlock(t)
	}
	// If the grant arrived just before the freeze took effect, it has been lost.
	for _, a := range waiting {
		a.granted(t).startRelease()
		a.await(t, a.done, "the release")
	}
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
	// Only the registrations in "us" have expired. The client must acquire there again, and keep its local lock.
	s.holder.lock(t, polled.base.Name).unlock(t)
	local.unlock(t)
}

// cutOrigin separates a client from the gateway and the region in which it opened its session. Its locks are in the
// other region, where it must keep one and acquire another.
func cutOrigin(t *testing.T, s *subject, step func()) {
	gateways := s.addresses(s.w.us[0], s.w.eu[0])
	proxy := startProxy(t, gateways)
	p := startProcess(t, s.language, s.name+"-traveller", ttl, s.log, proxy.endpoints, s.w.env...)
	held := p.lock(t, "origin/"+s.name+"/held")
	step()
	proxy.set(condition{frozen: true}, gateways[0])
	isClosed(held.done, ttl)
	p.lock(t, "origin/"+s.name+"/next").unlock(t)
	held.unlock(t)
	step()
	p.stop()
}
