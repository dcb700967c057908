package sim

import (
	"fmt"

	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// lockName is a lock of the workload and the mode in which it is acquired.
type lockName struct {
	name  string
	kind  lockv1.Mode // MODE_SHARED locks also get exclusive acquires
	limit uint32      // that the acquires of a counted lock pass, unless they omit it
}

// Name prefixes of the workload's locks and of the locks that composite faults create.
const namePrefix, freshPrefix = "job/", "fresh/"

func (w *World) makeNames() {
	for i := range w.cfg.Names {
		n := lockName{name: fmt.Sprint(namePrefix, i)}
		switch w.rng.IntN(4) {
		case 0, 1:
			n.kind = lockv1.Mode_MODE_EXCLUSIVE
		case 2:
			n.kind = lockv1.Mode_MODE_SHARED
		case 3:
			n.kind, n.limit = lockv1.Mode_MODE_COUNTED, 1+w.rng.Uint32N(4)
		}
		if w.changesLimits() && w.cfg.Seed%2 == 0 && i%2 == 0 {
			n.kind, n.limit = lockv1.Mode_MODE_COUNTED, 1+w.rng.Uint32N(4)
		}
		w.names = append(w.names, n)
	}
}

// randomName picks a workload lock. It is biased towards the first ones, to create contention.
func (w *World) randomName() lockName {
	return w.names[min(w.rng.IntN(len(w.names)), w.rng.IntN(len(w.names)))]
}

func (w *World) randomRequest(l *Load) Request {
	n := w.randomName()
	r := Request{Name: n.name, Mode: n.kind}
	switch n.kind {
	case lockv1.Mode_MODE_SHARED:
		if w.rng.IntN(3) == 0 {
			r.Mode = lockv1.Mode_MODE_EXCLUSIVE
		}
	case lockv1.Mode_MODE_COUNTED:
		r.Limit, r.Permits = n.limit, 1+w.rng.Uint32N(min(n.limit, 2))
		if w.changesLimits() && w.allNodesHaveLimits() && w.rng.IntN(3) == 0 {
			r.Limit, r.Permits = 0, 1+w.rng.Uint32N(3)
		}
	}
	switch w.rng.IntN(6) {
	case 0, 1: // try-lock
	case 2, 3, 4:
		r.Wait = ms + w.exp(3*second)
	case 5:
		r.Wait = 48 * hour
	}
	if w.chance(l.LockDelay) {
		r.LockDelay = ms + w.upTo(3*second)
	}
	if w.chance(l.MaxHold) {
		r.MaxHold = ms + w.upTo(3*second)
	}
	if l.MinHold > 0 && r.Mode == lockv1.Mode_MODE_EXCLUSIVE && w.chance(l.MinHold) {
		r.MinHold = ms * Time(1+w.rng.IntN(3000))
	}
	if l.Value > 0 && w.chance(l.Value) {
		r.Value = fmt.Sprintf("%0*d", 1<<w.rng.IntN(11), w.rng.Uint32())
	}
	if l.Reserve > 0 && w.chance(l.Reserve) {
		return w.reservationRequest(r)
	}
	return r
}

// runWorkload makes the client issue random operations until the workload is stopped.
func (c *Client) runWorkload(l *Load) {
	c.p.later(c.w.exp(l.OpInterval), func() {
		if c.w.workloadStopped || c.scripted {
			return
		}
		c.randomOp(l)
		if l.Fast > 0 && c.w.chance(l.Fast) {
			c.randomFastOp(l)
		}
		if l.Watch > 0 && c.w.chance(l.Watch) {
			calls := 1 + c.w.rng.IntN(5)
			c.Watch(c.w.randomName().name, second+c.w.upTo(2*second), func(*lockv1.DescribeResponse) bool {
				calls--
				return calls > 0 && !c.w.workloadStopped
			})
		}
		if l.SetLimit > 0 && c.w.chance(l.SetLimit) {
			c.changeRandomLimit()
		}
		if l.Pool > 0 && c.w.chance(l.Pool) {
			c.randomPoolOp(l)
		}
		c.runWorkload(l)
	})
}

func (w *World) randomTTL(l *Load) Time { return l.TTLs[w.rng.IntN(len(l.TTLs))] }

func (c *Client) randomOp(l *Load) {
	w := c.w
	if c.Session == nil {
		c.Open(w.randomTTL(l))
		return
	}
	switch x := w.rng.Float64(); {
	case x < l.Unary:
		c.randomCurlOp(l)
	case x < l.Unary+l.Describe:
		c.describeUntilAnswered(w.randomName().name)
	case x < l.Unary+l.Describe+l.Admin:
		c.randomAdminOp()
	case x < l.Unary+l.Describe+l.Admin+l.Reopen:
		s := c.Session
		s.Close()
		if w.rng.IntN(2) == 0 {
			c.p.later(s.core.TTL()/2+5*second, s.abandon)
		}
	default:
		s := c.Session
		if len(s.list) >= 12 {
			g := s.list[w.rng.IntN(len(s.list))]
			g.Cancel()
			g.Release()
			return
		}
		r := w.randomRequest(l)
		if l.Suspend > 0 && w.chance(l.Suspend) {
			r.MaxSuspend = ms + w.upTo(60*second)
		}
		g := s.Acquire(r)
		g.onGranted = func(g *Grant) { c.useLock(g, l) }
		if w.chance(l.Cancel) {
			c.p.later(w.exp(second), g.Cancel)
		}
	}
}

// useLock schedules a holder's fenced writes and its release.
func (c *Client) useLock(g *Grant, l *Load) {
	w := c.w
	hold := w.exp(l.HoldFor)
	if w.chance(l.LongHold) {
		hold += 2 * g.s.core.TTL()
	}
	if g.Req.Mode == lockv1.Mode_MODE_EXCLUSIVE {
		for range w.rng.IntN(3) {
			c.p.later(w.upTo(hold), func() {
				if g.actsAsHolder && c.p.local() < g.deadline() {
					c.write(g.Req.Name, g.Token)
				}
			})
		}
	}
	if g.Req.Key != 0 {
		c.useReservation(g.Req, g.Token, hold)
	} else if g.Req.MinHold > 0 {
		c.changeMinHold(g)
	}
	if l.CheckToken > 0 && w.chance(l.CheckToken) {
		c.p.later(w.upTo(2*hold), func() { c.checkToken(heldToken{g.Req.Name, g.Token}) })
	}
	if g.Req.MaxSuspend > 0 && w.rng.IntN(4) > 0 {
		c.p.later(hold, g.releaseWhenValid)
		return
	}
	c.p.later(hold, g.Release)
}

// releaseWhenValid models a job that cannot finish while its hold is suspended.
func (g *Grant) releaseWhenValid() {
	if g.State == Held && !g.actsAsHolder && !g.s.closed {
		g.s.c.p.later(second, g.releaseWhenValid)
		return
	}
	g.Release()
}

// write sends a write to the fenced store, which accepts it unless it has seen a greater fencing token. One
// write in twenty is delayed by up to 5 s.
func (c *Client) write(name string, token uint64) {
	w := c.w
	d := w.cfg.Latency + w.upTo(w.cfg.Jitter)
	if w.rng.IntN(20) == 0 {
		d += w.upTo(5 * second)
	}
	w.after(d, func() {
		ok := token >= w.store[name]
		if ok {
			w.store[name] = token
		} else {
			w.stats.WritesRejected++
		}
		w.stats.Writes++
		w.record(history.Event{Kind: history.Write, Client: c.Index, Node: -1, Name: name, Token: token, Accepted: ok})
	})
}

// Describe requests the holders of a lock and records the response in the history.
func (c *Client) Describe(name string) { c.describe(name, nil) }

// describeUntilAnswered repeats a Describe at one endpoint after the other. To bound the load during an
// outage, a client repeats one call at a time.
func (c *Client) describeUntilAnswered(name string) {
	if c.describing {
		c.Describe(name)
		return
	}
	c.describing = true
	answered, endpoint := false, c.w.rng.IntN(len(c.gws))
	pending := func() bool { return !answered && !c.w.workloadStopped }
	var attempt func()
	attempt = func() {
		if pending() {
			endpoint++
			c.describeAt(c.gws[endpoint%len(c.gws)], name, func([]*lockv1.Holder) {
				c.describing, answered = c.describing && answered, true
			})
			c.p.later(second, attempt)
		}
	}
	attempt()
	c.w.progress.watchCall(subject{c: c, session: c.p.name, ttl: defaultTTL, name: name}, "Describe", pending)
}

func (c *Client) describe(name string, onSuccess func([]*lockv1.Holder)) {
	c.describeAt(c.randomGateway(), name, onSuccess)
}

func (c *Client) describeAt(g *gateway, name string, onSuccess func([]*lockv1.Holder)) {
	w := c.w
	id, sentAt := w.newCall(), w.now
	w.stats.Ops++
	w.stats.Describes++
	w.record(history.Event{Kind: history.Invoke, Client: c.Index, Node: -1, Op: history.Describe, Call: id, Name: name})
	c.unary(g, &lockv1.DescribeRequest{Name: name}, 3*second, func(resp any, f *lockv1.Failure) {
		r, ok := resp.(*lockv1.DescribeResponse)
		if !ok || f != nil {
			return
		}
		c.recordDescribe(id, sentAt, name, r, false)
		if onSuccess != nil {
			onSuccess(r.Holders)
		}
	})
}

// recordDescribe adds a Describe response to the history and checks it against the ledger of completed
// acquires. listed is set if the response is part of a List.
func (c *Client) recordDescribe(call uint64, sentAt Time, name string, r *lockv1.DescribeResponse, listed bool) {
	c.w.record(history.Event{
		Kind: history.Return, Client: c.Index, Node: -1, Op: history.Describe, Call: call,
		Name: name, Outcome: history.OK, Waiters: int(r.Waiters), Holders: holdersOf(r.Holders), Listed: listed,
		Reservation: r.Reservation.GetToken(),
	})
	c.w.checkHolders(name, sentAt, r.Holders)
}

func (c *Client) randomCurlOp(l *Load) {
	w := c.w
	u := c.curlSession
	switch {
	case u == nil:
		u = c.openCurl(w.randomTTL(l))
		u.roams = w.rng.IntN(2) == 0
	case u.id == "" || len(u.holds) >= 4:
	case w.chance(l.Reopen):
		u.close()
	default:
		r := w.randomRequest(l)
		r.Wait = min(r.Wait, 3*second)
		ownID, polls := w.rng.IntN(2) > 0, 0
		if ownID && w.rng.IntN(3) == 0 {
			polls = 1 + w.rng.IntN(4)
		}
		if r.Claim != 0 {
			r.Wait, polls = 0, 0
		}
		h := u.request(r, ownID, polls)
		h.onGranted = func(h *curlHold) {
			hold := w.exp(l.HoldFor)
			if w.chance(l.LongHold) {
				hold += 2 * u.ttl
			}
			if r.Key != 0 {
				c.useReservation(r, h.token, hold)
			}
			if h.req.Mode == lockv1.Mode_MODE_EXCLUSIVE {
				c.p.later(w.upTo(hold), func() {
					if h.actsAsHolder && c.p.local() < h.until {
						c.write(h.req.Name, h.token)
					}
				})
			}
			if h.req.Mode == lockv1.Mode_MODE_EXCLUSIVE && r.Key == 0 && w.rng.IntN(30) == 0 {
				c.p.later(hold, h.hang)
				return
			}
			c.p.later(hold, h.release)
		}
	}
}
