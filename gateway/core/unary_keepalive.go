package core

import (
	"fmt"
	"maps"
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// maxNamedHolds bounds the holds that one KeepAlive names.
	maxNamedHolds = 32_768
	// maxLosses bounds the losses remembered per session.
	maxLosses = 1024
)

func (t *unaryTable) keepAlive(cl *call, r *lockv1.KeepAliveRequest) *lockv1.Failure {
	id, f := t.verifyUnary(r.SessionId)
	if f != nil {
		return f
	}
	if f := checkHolds(r.Holds); f != nil {
		return f
	}
	t.makeRoom(0)
	s := t.session(id, cl.account)
	w := s.newSweep(renewAlways, r.Holds...)
	w.findOrphans, w.waited = r.FindOrphans, cl.waited
	w.done = func() {
		resp, f := keepAliveResponse(w)
		if f == nil {
			resp.SessionId = t.cfg.Tokens.Replace(r.SessionId)
		}
		cl.respond(resp, f)
	}
	cl.cleanup = w.detach
	cl.timer.Fire = w.done // at the call's deadline, respond with the partial result
	w.start()
	return nil
}

func checkHolds(holds []*lockv1.HoldRef) *lockv1.Failure {
	if len(holds) > maxNamedHolds {
		return invalid("holds", fmt.Sprintf("must have at most %d entries (has %d)", maxNamedHolds, len(holds)))
	}
	for i, h := range holds {
		if h != nil {
			h.ProtoReflect().SetUnknown(nil) // it is forwarded on node streams that all clients share
		}
		for _, f := range []*lockv1.Failure{checkName(h.GetName()), checkToken(h.GetToken())} {
			if f != nil {
				return invalid(fmt.Sprintf("holds[%d].%s", i, f.Detail.Field), f.Detail.Rule)
			}
		}
	}
	return nil
}

func keepAliveResponse(w *sweep) (*lockv1.KeepAliveResponse, *lockv1.Failure) {
	s := w.sess
	if len(w.shards) == 0 && s.ended == nil {
		return nil, w.routes.Unreachable(s.root.Shard)
	}
	resp := &lockv1.KeepAliveResponse{RootUnavailable: s.ended == nil && w.shards[s.root.Shard] == nil}
	s.losses.report(resp, w.now(), s.ttl)
	// The client may have missed every earlier report of a loss.
	noLoss := len(resp.Lost) == 0 && resp.LostUnnamed == 0
	resp.Renewed = s.ended == nil && noLoss && w.complete() && w.waited < s.ttl
	for i, h := range w.named {
		state := w.holds[i].state
		if s.ended != nil {
			state = lockv1.HoldState_HOLD_STATE_LOST
		}
		resp.Renewed = resp.Renewed && state == lockv1.HoldState_HOLD_STATE_HELD
		resp.Holds = append(resp.Holds, &lockv1.HoldStatus{Name: h.Name, Token: h.Token, State: state})
	}
	if s.ended == nil {
		for _, p := range w.shards {
			if p.GetRegistration() != 0 {
				resp.LeaseForMs = millis(max(s.ttl-w.waited, 0))
			}
		}
		sum := sumHolds(w.shards)
		resp.HoldCount, resp.Checksum, resp.Orphans = sum.Count, sum.Checksum, unnamedOrphans(w)
		return resp, nil
	}
	if addFinalLosses(resp, w.shards); len(resp.Lost) == 0 && resp.LostUnnamed == 0 {
		return nil, s.ended
	}
	return resp, nil
}

// sumHolds adds up the holds in all shards. A span that is in both shards of its migration counts once.
func sumHolds(shards map[shard.ID]*nodev1.ProbeResult) (total shard.HoldSum) {
	counted := map[shard.HoldSum]bool{}
	for _, p := range shards {
		for _, part := range p.GetSums() {
			if sum := (shard.HoldSum{Count: part.Count, Checksum: part.Checksum}); !counted[sum] {
				counted[sum], total = true, total.Plus(sum)
			}
		}
	}
	return total
}

type holdID struct {
	name  string
	token uint64
}

// unnamedOrphans returns the distinct orphans that a sweep has found, without the holds that it names.
func unnamedOrphans(w *sweep) (orphans []*lockv1.Orphan) {
	if len(w.orphans) == 0 {
		return nil
	}
	known := make(map[holdID]bool, len(w.named))
	for _, h := range w.named {
		known[holdID{h.Name, h.Token}] = true
	}
	for _, o := range w.orphans {
		if id := (holdID{o.Name, o.Token}); !known[id] {
			known[id], orphans = true, append(orphans, o)
		}
	}
	return orphans
}

// addFinalLosses adds the lost holds of an ended session to resp, as far as the shards remember them. Holds
// that still exist after the root registration has ended are about to expire, and are counted as lost.
func addFinalLosses(resp *lockv1.KeepAliveResponse, shards map[shard.ID]*nodev1.ProbeResult) {
	reported := map[holdID]bool{}
	for _, h := range resp.Lost {
		reported[holdID{h.Name, h.Token}] = true
	}
	unnamed := uint64(0)
	for _, id := range slices.Sorted(maps.Keys(shards)) {
		e := shards[id].GetEnded()
		unnamed += shards[id].GetHolds() + unnamedLosses(e)
		for _, h := range e.GetLost() {
			if !reported[holdID{h.Name, h.Token}] {
				resp.Lost = append(resp.Lost, h)
			}
		}
	}
	resp.LostUnnamed = max(resp.LostUnnamed, unnamed)
}

func unnamedLosses(e *nodev1.EndedRegistration) uint64 {
	return e.GetHolds() - min(e.GetHolds(), uint64(len(e.GetLost())))
}

// lossLog keeps a session's lost holds until they have been reported for one TTL. By then a client that missed every
// report has no lease left on them. The zero value is ready to use.
type lossLog struct {
	cursors map[shard.ID]lossCursor
	losses  []loss
}

// lossCursor is the position up to which a shard's losses are in the log.
type lossCursor struct{ registration, epoch, ended uint64 }

// loss records one lost hold or, if the hold field is nil, a number of lost holds whose names are unknown.
type loss struct {
	shard      shard.ID
	hold       *lockv1.LostHold
	unnamed    uint64
	reported   bool
	reportedAt Time // time of the first report
}

func (g *lossLog) cursor(id shard.ID) *lockv1.KnownEpoch {
	return &lockv1.KnownEpoch{Registration: g.cursors[id].registration, Epoch: g.cursors[id].epoch}
}

func (g *lossLog) add(id shard.ID, p *nodev1.ProbeResult) {
	cur := g.cursors[id]
	if e := p.GetEnded(); e.GetRegistration() > cur.ended {
		cur.ended = e.Registration
		for _, h := range e.Lost {
			g.losses = append(g.losses, loss{shard: id, hold: h})
		}
		if n := unnamedLosses(e); n > 0 {
			g.losses = append(g.losses, loss{shard: id, unnamed: n})
		}
	}
	if p.GetRegistration() != cur.registration {
		cur.registration, cur.epoch = p.GetRegistration(), 0
	}
	if p.GetUnnamedLossEpoch() > cur.epoch {
		g.losses = append(g.losses, loss{shard: id, unnamed: 1})
	}
	for _, e := range p.GetLosses() {
		if e.Epoch > cur.epoch {
			g.losses = append(g.losses, loss{shard: id, hold: e.GetLost()})
		}
	}
	cur.epoch = max(cur.epoch, p.GetEpoch())
	if g.cursors == nil {
		g.cursors = map[shard.ID]lossCursor{}
	}
	g.cursors[id] = cur
	g.trim()
}

// trim evicts all but the newest maxLosses entries. Evicted losses are merged into one count per shard.
func (g *lossLog) trim() {
	excess := max(len(g.losses)-maxLosses, 0)
	var counts []loss
	for _, l := range g.losses[:excess] {
		i := slices.IndexFunc(counts, func(c loss) bool { return c.shard == l.shard })
		if i < 0 {
			i, counts = len(counts), append(counts, loss{shard: l.shard, reported: true})
		}
		c := &counts[i]
		c.unnamed += max(l.unnamed, 1)
		c.reported, c.reportedAt = c.reported && l.reported, max(c.reportedAt, l.reportedAt)
	}
	g.losses = slices.Replace(g.losses, 0, excess, counts...)
}

// due reports whether the shard has a loss that was not reported before cutoff. The root shard's
// link to that shard must then stay active, so that other gateways find the loss too.
func (g *lossLog) due(id shard.ID, cutoff Time) bool {
	return slices.ContainsFunc(g.losses, func(l loss) bool {
		return l.shard == id && (!l.reported || l.reportedAt >= cutoff)
	})
}

// report adds the losses to resp.
func (g *lossLog) report(resp *lockv1.KeepAliveResponse, now, ttl Time) {
	g.losses = slices.DeleteFunc(g.losses, func(l loss) bool { return l.reported && now-l.reportedAt > ttl })
	for i := range g.losses {
		l := &g.losses[i]
		if !l.reported {
			l.reported, l.reportedAt = true, now
		}
		if l.hold != nil {
			resp.Lost = append(resp.Lost, l.hold)
		}
		resp.LostUnnamed += l.unnamed
	}
}
