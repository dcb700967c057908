package core

import (
	"container/heap"
	"fmt"
	"slices"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// wanModel simulates a high-latency path to the service. A nil *wanModel means a local network.
type wanModel struct {
	oneWay time.Duration
	// localGateway puts the latency between the gateway and the leaders instead of before the gateway.
	localGateway bool
	// lossOneIn is the inverse of the packet loss rate, or 0 for no loss. A lost packet blocks the stream
	// until its retransmission.
	lossOneIn int
	// stall is an interval whose deliveries are delayed until its end.
	stall [2]Time
	// down is an interval in which dials get no response.
	down [2]Time
	// drops selects the renewals to discard.
	drops func(number uint64) bool
	// The times of all dials, resumes and packet losses.
	dials, resumes, lostPackets []Time
	sendingDelayedAck           bool
}

// ackBatchDelay is the time for which a leader may batch renewals before acknowledging them.
const ackBatchDelay = 200 * time.Millisecond

func (f *wanModel) delay(s *sim) Time {
	d := f.oneWay
	if f.lossOneIn != 0 && s.rnd.IntN(f.lossOneIn) == 0 {
		d += time.Duration(200+s.rnd.IntN(200))*time.Millisecond + 2*f.oneWay
		f.lostPackets = append(f.lostPackets, s.now)
	}
	if at := s.now + d; at >= f.stall[0] && at < f.stall[1] {
		d = f.stall[1] - s.now
	}
	return d
}

// dialLatency returns three RTTs for a new connection, plus one if the dial waits for the response header.
func (f *wanModel) dialLatency(s *sim, d Dial) Time {
	switch {
	case f == nil:
		return s.delay()
	case f.localGateway:
		f.dials = append(f.dials, s.now)
		return time.Millisecond
	}
	f.dials = append(f.dials, s.now)
	latency := Time(0)
	if d.Fresh || len(f.dials) == 1 {
		latency = f.delay(s) + 5*f.oneWay
	}
	if d.AwaitHeader {
		latency += f.delay(s) + f.oneWay
	}
	return latency
}

func (f *wanModel) isDown(s *sim) bool { return f != nil && s.now >= f.down[0] && s.now < f.down[1] }

// cut silently breaks all connections and blocks dials for d.
func (f *wanModel) cut(s *sim, d time.Duration) {
	f.down = [2]Time{s.now, s.now + d}
	for _, l := range s.links {
		l.up, l.down = false, false
	}
}

// filterRequest removes dropped renewals from r and schedules the gateway's own responses: the header of a
// remote gateway, or the empty frame that a local gateway sends when it forwards a renewal.
func (f *wanModel) filterRequest(l *link, r *lockv1.SessionRequest) *lockv1.SessionRequest {
	if f == nil {
		return r
	}
	s := l.c.s
	for _, op := range r.Ops {
		if op.GetResume() != nil {
			f.resumes = append(f.resumes, s.now)
		}
		if (op.GetResume() != nil || op.GetOpen() != nil) && !f.localGateway {
			s.after(f.delay(s)+f.oneWay, func() {
				l.c.do(func(now Time) { l.c.core.HeaderReceived(now, l.id, &l.c.out) })
			})
		}
		if op.GetRenew() != nil && f.localGateway {
			s.after(2*time.Millisecond, func() {
				if !l.gone {
					l.c.do(func(now Time) { l.c.core.Frame(now, l.id, &lockv1.SessionResponse{}, &l.c.out) })
				}
			})
		}
	}
	r.Ops = slices.DeleteFunc(r.Ops, func(op *lockv1.SessionOp) bool {
		return f.drops != nil && op.GetRenew() != nil && f.drops(op.GetRenew().Number)
	})
	return r
}

// delayAck reports whether events is a renewal ack, and if so sends it after ackBatchDelay.
func (f *wanModel) delayAck(l *link, events []*lockv1.SessionEvent) bool {
	if f == nil || f.sendingDelayedAck || events[0].GetRenewed() == nil {
		return false
	}
	l.c.s.after(ackBatchDelay, func() {
		f.sendingDelayedAck = true
		l.c.s.send(l.key(), events...)
		f.sendingDelayedAck = false
	})
	return true
}

func newWANSim(t *testing.T, f *wanModel, seed uint64) *sim {
	s := newSim(t, seed)
	s.noFaults, s.wan = true, f
	s.tickService(20 * time.Millisecond)
	return s
}

func (s *sim) runUntil(end Time) {
	for len(s.q) > 0 && s.q[0].at < end {
		e := heap.Pop(&s.q).(event)
		s.now = e.at
		e.run()
	}
	s.now = end
}

func (c *simClient) hold(name string) {
	c.do(func(now Time) { c.acquire(now, Request{Name: name, Mode: lockv1.Mode_MODE_EXCLUSIVE}) })
}

// On a WAN, a session keeps its hold and its stream despite losing every second renewal, 700 ms stalls or 1%
// packet loss.
func TestLeasesSurviveWANFaults(t *testing.T) {
	for _, ttl := range []time.Duration{2 * time.Second, 10 * time.Second} {
		for _, oneWay := range []time.Duration{40 * time.Millisecond, 150 * time.Millisecond} {
			for _, localGateway := range []bool{true, false} {
				for fault, f := range map[string]wanModel{
					"none":          {},
					"lost renewals": {drops: func(n uint64) bool { return n%2 == 0 }},
					"stalls":        {},
					"packet loss":   {lossOneIn: 100},
				} {
					f.oneWay, f.localGateway = oneWay, localGateway
					t.Run(fmt.Sprint("ttl=", ttl, "/latency=", oneWay, "/localGateway=", localGateway, "/", fault),
						func(t *testing.T) {
							for seed := range uint64(20) {
								fresh := f
								checkLeaseSurvives(t, &fresh, seed+1, ttl, fault == "stalls")
							}
						})
				}
			}
		}
	}
}

// checkLeaseSurvives holds a lock for ten minutes. It accepts a loss or a redial only under P12's exception for short
// TTLs, and even then only after two packet losses within one lease.
func checkLeaseSurvives(t *testing.T, f *wanModel, seed uint64, ttl time.Duration, stalls bool) {
	s := newWANSim(t, f, seed)
	c := s.client(1.01, 2, ttl)
	s.runUntil(5 * time.Second)
	c.hold("a")
	s.runUntil(10 * time.Second)
	if granted := s.stats["kind 1"]; granted != 1 {
		t.Fatalf("seed %d: granted %d times, want once", seed, granted)
	}
	shortTTL := ttl < 3*time.Second+10*f.oneWay
	for dials, stallAt := len(f.dials), s.now; s.now < 10*time.Minute; dials = len(f.dials) {
		if stalls && s.now >= stallAt {
			at := s.now + time.Duration(s.rnd.IntN(int(ttl)))
			f.stall, stallAt = [2]Time{at, at + 700*time.Millisecond}, s.now+2*ttl
		}
		s.runUntil(s.now + ttl/10)
		lost := s.stats["kind 6"] > 0
		first, _ := slices.BinarySearch(f.lostPackets, s.now-ttl)
		if recent := len(f.lostPackets) - first; (lost || len(f.dials) > dials) && (!shortTTL || recent < 2) {
			t.Fatalf("seed %d: at %v, after %d packet losses within the lease: hold lost %v, %d redials",
				seed, s.now, recent, lost, len(f.dials)-dials)
		}
		if lost {
			return
		}
	}
}

// Sessions that start together, as after a deployment, must not renew in lockstep.
func TestRenewalsAreDesynchronized(t *testing.T) {
	const sessions, slot = 200, 100 * time.Millisecond
	f := &wanModel{oneWay: time.Millisecond}
	s := newWANSim(t, f, 1)
	sent := map[Time]int{}
	f.drops = func(uint64) bool { sent[s.now/slot]++; return false }
	for range sessions {
		s.client(1, 2, 10*time.Second)
	}
	s.runUntil(30 * time.Second)
	for at, n := range sent {
		if at*slot > time.Second && n > sessions/8 { // a uniform spread gives 6
			t.Errorf("%d of %d sessions renewed within %v, %v after the start", n, sessions, slot, at*slot)
		}
	}
	if len(sent) < 200 {
		t.Errorf("got renewals in %d slots, want at least 200", len(sent))
	}
}

// Dials are rate-limited during a partition, and sessions resume promptly and about once after it heals.
func TestReconnectAfterPartition(t *testing.T) {
	const sessions, out = 100, time.Minute
	for _, ttl := range []time.Duration{2 * time.Second, 10 * time.Second} {
		for _, oneWay := range []time.Duration{40 * time.Millisecond, 150 * time.Millisecond, 300 * time.Millisecond} {
			t.Run(fmt.Sprint("ttl=", ttl, "/latency=", oneWay), func(t *testing.T) {
				f := &wanModel{oneWay: oneWay}
				s := newWANSim(t, f, 1)
				for range sessions {
					s.client(1, 2, ttl)
				}
				s.runUntil(20 * time.Second)
				for i, c := range s.clients {
					c.hold(fmt.Sprint(i, "-a"))
				}
				s.runUntil(30 * time.Second)
				f.cut(s, out)
				f.dials, f.resumes = nil, nil
				s.runUntil(s.now + out)
				tried := len(f.dials)
				if limit := sessions * int(out/time.Second) * 2; tried > limit {
					t.Errorf("%d dials by %d sessions in %v without a link", tried, sessions, out)
				}
				live := func() (n int) {
					for _, c := range s.clients {
						if sent, ok := c.core.Renewed(); ok && c.core.Live() && c.clock()-sent < ttl {
							n++
						}
					}
					return n
				}
				back := s.now
				for live() < sessions && s.now < back+time.Minute {
					s.runUntil(s.now + 100*time.Millisecond)
				}
				took := s.now - back
				s.runUntil(back + 30*time.Second)
				if took > 10*time.Second || len(f.resumes) > sessions*3/2 || live() != sessions {
					t.Errorf("%d sessions live %v after the partition healed; %d dials, %d resumes",
						live(), took, len(f.dials)-tried, len(f.resumes))
				}
				t.Logf("%.1f dials/s during the partition; then %d dials, %d resumes, all live after %v",
					float64(tried)/out.Seconds(), len(f.dials)-tried, len(f.resumes), took)
			})
		}
	}
}
