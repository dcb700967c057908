package sim

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// Watch describes a lock, and then repeats a Describe that blocks for up to wait, until onResult returns false. After a
// failure onResult gets nil, and the next call follows 100 ms later.
func (c *Client) Watch(name string, wait Time, onResult func(*lockv1.DescribeResponse) (more bool)) {
	c.watch(name, wait, nil, onResult)
}

func (c *Client) watch(name string, wait Time, last *lockv1.DescribeResponse, f func(*lockv1.DescribeResponse) bool) {
	w := c.w
	id, sentAt := w.newCall(), w.now
	w.stats.Describes++
	w.record(history.Event{Kind: history.Invoke, Client: c.Index, Node: -1, Op: history.Describe, Call: id, Name: name})
	req := &lockv1.DescribeRequest{Name: name}
	if last != nil {
		req.Version, req.WaitMs = last.Version, new(uint64(wait/ms))
	}
	done := func(resp any, failure *lockv1.Failure) {
		r, _ := resp.(*lockv1.DescribeResponse)
		if failure != nil {
			if f(nil) {
				c.p.later(100*ms, func() { c.watch(name, wait, last, f) })
			}
			return
		}
		c.recordDescribe(id, sentAt, name, r, false)
		if last != nil {
			same := slices.Equal(holdersOf(last.Holders), holdersOf(r.Holders)) &&
				last.Reservation.GetToken() == r.Reservation.GetToken()
			mayBeExtended := same && r.Reservation != nil
			if same != (r.Version == last.Version) && !mayBeExtended {
				w.violate("watch", fmt.Sprintf("%s went from version %s with holders %v to version %s with %v",
					name, last.Version, last.Holders, r.Version, r.Holders))
			}
		}
		if f(r) {
			c.watch(name, wait, r, f)
		}
	}
	if s := c.Session; s != nil && s.isOpen() && w.cfg.Faults != nil && w.chance(0.3) {
		s.read(req, wait+3*second, done)
	} else {
		c.unary(c.randomGateway(), req, wait+3*second, done)
	}
}
