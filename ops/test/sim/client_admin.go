package sim

import (
	"encoding/base64"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// randomAdminOp lists locks, lists sessions, force-releases a lock, releases a hold by its token or
// revokes a session.
func (c *Client) randomAdminOp() {
	w := c.w
	switch w.rng.IntN(4) {
	case 0:
		c.List(namePrefix, "")
	case 1:
		c.ListSessions(nil)
	case 2:
		name := w.randomName().name
		c.describe(name, func(holders []*lockv1.Holder) {
			switch {
			case w.rng.IntN(3) == 0:
				c.ForceRelease(name, 0)
			case len(holders) > 0 && w.rng.IntN(2) == 0:
				c.ReleaseByToken(name, pick(w, holders))
			case len(holders) > 0:
				h := holders[w.rng.IntN(len(holders))]
				c.forceRelease(name, h.Token, h.Options.GetReservationKey() != 0 && h.Options.Claim == 0)
			}
		})
	case 3:
		c.ListSessions(func(all []*lockv1.SessionInfo) {
			all = slices.DeleteFunc(all, func(s *lockv1.SessionInfo) bool { return s.Client == w.final.canarySession })
			if len(all) > 0 && !w.workloadStopped {
				s := all[w.rng.IntN(len(all))]
				c.Revoke(s.Id, s.Client)
			}
		})
	}
}

// randomGateway picks one of the client's endpoints.
func (c *Client) randomGateway() *gateway { return pick(c.w, c.gws) }

// List pages through the locks with a prefix, starting at a page token. Each page is recorded in the history
// as a Describe of every workload lock in its range; a lock that the page omits counts as free.
func (c *Client) List(prefix, token string) {
	w := c.w
	w.stats.Ops++
	w.stats.Lists++
	size := uint32(1 + w.rng.IntN(8))
	sentAt := w.now
	calls := map[string]uint64{}
	for _, n := range w.names {
		id := w.newCall()
		calls[n.name] = id
		w.record(history.Event{
			Kind: history.Invoke, Client: c.Index, Node: -1, Op: history.Describe, Call: id, Name: n.name,
		})
	}
	c.unary(c.randomGateway(), &lockv1.ListRequest{Prefix: prefix, PageToken: token, PageSize: &size}, 3*second,
		func(resp any, f *lockv1.Failure) {
			r, ok := resp.(*lockv1.ListResponse)
			if !ok || f != nil {
				return
			}
			if len(r.Locks) > int(size) {
				w.violate("list", "a page exceeds the requested size")
			}
			listed := map[string]*lockv1.DescribeResponse{}
			last := ""
			for _, d := range r.Locks {
				if d.Name <= last || !strings.HasPrefix(d.Name, prefix) {
					w.violate("list", "a page is unsorted or has a name outside the prefix: "+d.Name+" after "+last)
				}
				listed[d.Name], last = d, d.Name
			}
			from := pageStart(token)
			for _, n := range w.names {
				if n.name <= from || r.NextPageToken != "" && n.name > last || !strings.HasPrefix(n.name, prefix) {
					continue
				}
				d := listed[n.name]
				switch {
				case d == nil && len(r.UnreachableShards) > 0:
					continue // a partial page does not imply that the name is free
				case d == nil:
					d = &lockv1.DescribeResponse{Name: n.name}
				case len(d.Holders) >= shard.MaxHoldersShown:
					continue // the holder list may be truncated
				}
				c.recordDescribe(calls[n.name], sentAt, n.name, d, true)
			}
			if r.NextPageToken != "" && !c.scripted {
				c.List(prefix, r.NextPageToken)
			}
		})
}

// ListSessions lists the live sessions and passes them to onSuccess, which may be nil.
func (c *Client) ListSessions(onSuccess func([]*lockv1.SessionInfo)) {
	w := c.w
	w.stats.Ops++
	w.stats.Lists++
	c.unary(c.randomGateway(), &lockv1.ListSessionsRequest{}, 3*second, func(resp any, f *lockv1.Failure) {
		r, ok := resp.(*lockv1.ListSessionsResponse)
		if !ok || f != nil {
			return
		}
		byClient := func(a, b *lockv1.SessionInfo) int { return strings.Compare(a.Client, b.Client) }
		if !slices.IsSortedFunc(r.Sessions, byClient) {
			w.violate("list", "sessions are not sorted by client name")
		}
		if onSuccess != nil {
			onSuccess(r.Sessions)
		}
	})
}

// ForceRelease force-releases the hold with the given fencing token, or all holds of the lock if token is 0.
func (c *Client) ForceRelease(name string, token uint64) { c.forceRelease(name, token, false) }

// forceRelease records the token of a reserving grant as 0, because it also selects the claims.
func (c *Client) forceRelease(name string, token uint64, reserving bool) {
	affected, reservation := token, uint64(0)
	if reserving {
		affected, reservation = 0, token
	}
	w := c.w
	w.stats.Ops++
	w.stats.Forced++
	id := w.newCall()
	q := &lockv1.ForceReleaseRequest{Name: name, Reason: forceReason(id)}
	if token != 0 {
		q.Token = &token
	}
	w.record(history.Event{
		Kind: history.Invoke, Client: c.Index, Node: -1, Op: history.ForceRelease, Call: id, Name: name,
		Token: affected, Reservation: reservation,
	})
	c.unary(c.randomGateway(), q, 3*second, func(resp any, f *lockv1.Failure) {
		e := history.Event{
			Kind: history.Return, Client: c.Index, Node: -1, Op: history.ForceRelease, Call: id, Name: name,
			Token: affected,
		}
		if r, ok := resp.(*lockv1.ForceReleaseResponse); ok && f == nil {
			e.Outcome, e.Holders = history.OK, holdersOf(r.Released)
		}
		w.record(e)
	})
}

// ReleaseByToken releases a hold that Describe has reported, without its acquire's ID. For a unary holder it
// sometimes adds the session token, as a script that shares the session would.
func (c *Client) ReleaseByToken(name string, h *lockv1.Holder) {
	w := c.w
	w.stats.Ops++
	e := history.Event{
		Kind: history.Invoke, Client: c.Index, Node: -1, Op: history.Release, Call: w.newCall(), Name: name,
		Token: h.Token,
	}
	w.record(e)
	w.record(history.Event{Kind: history.Forced, Client: -1, Node: -1, Name: name, Session: h.Client, Token: h.Token})
	req := &lockv1.ReleaseRequest{Name: name, Token: h.Token}
	w.releasedByToken[heldToken{name, h.Token}] = true
	for _, holder := range w.Clients {
		if u := holder.curlSession; u != nil && u.Name == h.Client && w.rng.IntN(2) == 0 {
			req.SessionId = u.id
		}
	}
	c.unary(c.randomGateway(), req, 3*second, func(_ any, f *lockv1.Failure) {
		e.Kind = history.Return
		if f == nil {
			e.Outcome = history.OK
			w.cover(pathReleaseByToken)
		}
		w.record(e)
	})
}

// Revoke revokes a session, given the ID and client name that ListSessions reports.
func (c *Client) Revoke(id, client string) { c.revokeAt(c.randomGateway(), id, client) }

func (c *Client) revokeAt(g *gateway, id, client string) {
	w := c.w
	w.stats.Ops++
	w.stats.Forced++
	call := w.newCall()
	w.record(history.Event{
		Kind: history.Invoke, Client: c.Index, Node: -1, Op: history.Revoke, Call: call, Session: client,
	})
	c.unary(g, &lockv1.RevokeSessionRequest{Id: id, Reason: forceReason(call)}, 3*second,
		func(resp any, f *lockv1.Failure) {
			e := history.Event{
				Kind: history.Return, Client: c.Index, Node: -1, Op: history.Revoke, Call: call, Session: client,
			}
			if f == nil && len(resp.(*lockv1.RevokeSessionResponse).UnreachableShards) == 0 {
				e.Outcome = history.OK
			}
			w.record(e)
		})
}

// pageStart decodes a page token into the name after which the page begins.
func pageStart(token string) string {
	b, err := base64.RawURLEncoding.DecodeString(token)
	if err != nil {
		panic(err) // page tokens come only from the service
	}
	return string(b)
}

func holdersOf(hs []*lockv1.Holder) []history.Holder {
	var all []history.Holder
	for _, h := range hs {
		all = append(all, history.Holder{
			Session: h.Client, Client: h.Client, Token: h.Token, Mode: modeOf(h.Mode), Permits: h.Permits,
			Value: h.Options.GetValue(),
		})
	}
	return all
}
