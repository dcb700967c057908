package worker

import (
	"encoding/binary"
	"flag"
	"fmt"
	"math"
	"slices"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

var roamSeeds = flag.Int("roam.seeds", 4, "seeds of the randomised soak of migrations")

// roamer is a session whose names wander from shard to shard. It follows the rules
// by which gateways and clients do: requests go where MOVED says, under the
// registration there; a hold belongs to the registration whose inventory listed it
// last, and only that one's acknowledgements extend its lease.
type roamer struct {
	k       *roam
	session [16]byte
	stream  StreamID
	ttl     Time
	regs    []presence // by shard
	number  uint64
	sent    map[uint64]Time
	renewAt Time
	silent  Time // renews and asks nothing until then
	// cutOff is a node that it neither reaches nor hears, until then.
	cutOff      NodeID
	cutOffUntil Time

	seq     uint64
	name    string
	state   soakState
	at      shard.ID // where requests about the name go
	asked   uint64   // id of the newest one
	again   Time     // when to ask another time
	sentAt  Time     // first sending of the present acquire
	hold    Time     // when to release
	token   uint64
	grantAt Time
	grant   Time // lease by the grant
	covered Time // send time of the newest renewal that covered the hold
	// owner is the shard whose registration the hold belongs to by what was last heard,
	// from epoch on; 0: on its way.
	owner shard.ID
	epoch uint64
}

// presence is a registration in one shard.
type presence struct {
	reg, known uint64
	asked      uint64 // request for the registration or the inventory
	askedAt    Time
	wanted     bool // its inventory is to be read before it covers anything
}

type roam struct {
	*sim
	rs     []*roamer
	tokens map[string]uint64
	over   map[uint64]bool // tokens whose release was acknowledged, by name's hash and token
	reads  map[uint64]roamRead
	counts map[string]int
}

type roamRead struct {
	r     *roamer
	name  string
	token uint64
	over  bool
}

func holdID(name string, token uint64) uint64 { return shard.HashName(name) ^ token }

func (r *roamer) believes() bool {
	return r.state == holding && r.k.now < max(r.grant, r.covered+r.ttl)
}

// ownerOf is the shard that has the name, by whoever leads.
func (k *roam) ownerOf(name string) shard.ID {
	for _, id := range k.shards {
		if n := k.leader(id); n != nil && n.w.byShard[id].m.Owns(name) {
			return id
		}
	}
	return k.shards[0]
}

func (r *roamer) reaches(n *simNode) bool { return n.id != r.cutOff || r.k.now >= r.cutOffUntil }

func (r *roamer) send(to shard.ID, req *nodev1.Request) uint64 {
	k := r.k
	n := k.leader(to)
	if n == nil || k.rng.IntN(20) == 0 {
		n = k.nodes[k.rng.IntN(len(k.nodes))]
	}
	if !n.up || !r.reaches(n) {
		return 0
	}
	return k.sim.send(n, r.stream, to, req)
}

// present brings the session to a shard; true if it is registered there and its
// inventory is known.
func (r *roamer) present(id shard.ID) bool {
	p := &r.regs[id]
	if p.reg != 0 && !p.wanted {
		return true
	}
	if r.k.now-p.askedAt < 300*milli {
		return false
	}
	p.askedAt = r.k.now
	if p.reg == 0 {
		p.asked = r.send(id, &nodev1.Request{Op: &nodev1.Request_Register{Register: &nodev1.Register{
			SessionId: r.session[:], Client: "roamer", TtlMs: uint64(r.ttl / milli), StreamGen: 1}}})
	} else {
		p.asked = r.send(id, &nodev1.Request{Op: &nodev1.Request_Inventory{Inventory: &nodev1.Inventory{Registration: p.reg}}})
	}
	return false
}

func (r *roamer) act() {
	k := r.k
	if k.now < r.silent {
		return
	}
	if k.now >= r.renewAt {
		r.renew()
		r.renewAt = k.now + r.ttl/3
	}
	for _, id := range k.shards {
		if p := &r.regs[id]; p.wanted {
			r.present(id)
		}
	}
	switch r.state {
	case idle:
		if k.rng.IntN(30) == 0 {
			r.seq++
			r.name = fmt.Sprintf("job/%d", k.rng.IntN(4))
			r.at, r.token, r.state, r.sentAt, r.again = k.ownerOf(r.name), 0, acquiring, 0, 0
		}
	case holding:
		if !r.believes() || k.now >= r.hold {
			r.state, r.again = releasing, 0
		}
	}
	if r.state != acquiring && r.state != releasing || k.now < r.again || !r.present(r.at) {
		return
	}
	r.again = k.now + 700*milli
	acting, id := &nodev1.SessionHeader{Registration: r.regs[r.at].reg, StreamGen: 1}, &nodev1.AcquireId{Seq: r.seq}
	if r.state == releasing {
		r.asked = r.send(r.at, &nodev1.Request{Op: &nodev1.Request_Release{Release: &nodev1.Release{Header: acting, Id: id, Name: r.name, Token: r.token}}})
		return
	}
	if r.sentAt == 0 {
		r.sentAt = k.now
	}
	r.asked = r.send(r.at, &nodev1.Request{Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{Header: acting, Id: id, Name: r.name,
		Mode: lockv1.Mode_MODE_EXCLUSIVE, WaitMs: 3000}}})
}

func (r *roamer) renew() {
	r.number++
	r.sent[r.number] = r.k.now
	n := &nodev1.Renew{SessionId: r.session[:], Number: r.number, ListId: r.number, StreamGen: 1}
	for _, id := range r.k.shards {
		if p := r.regs[id]; p.reg != 0 {
			n.Known = append(n.Known, &lockv1.KnownEpoch{Shard: uint32(id), Registration: p.reg, Epoch: p.known})
		}
	}
	for _, node := range r.k.nodes {
		if node.up && r.reaches(node) {
			node.in.Renewals = append(node.in.Renewals, Renewals{Stream: r.stream, Batch: &nodev1.RenewBatch{Renewals: []*nodev1.Renew{n}}})
		}
	}
}

// lost: the hold is over, or what was asked for has no registration any more.
func (r *roamer) lost(what string) {
	r.k.counts[what]++
	r.state = idle
}

func (k *roam) reply(n *simNode, x Reply) {
	if x.Response != nil {
		if q, ok := k.reads[x.Response.Id]; ok {
			k.readAnswered(q, x.Response)
			return
		}
	}
	for _, r := range k.rs {
		if r.stream != x.Stream || !r.reaches(n) {
			continue
		}
		switch {
		case x.Renewed != nil:
			for _, c := range x.Renewed.Acks {
				r.coverage(c, r.sent[x.Renewed.Number])
			}
		case x.Push.GetMoved() != nil:
			k.counts["told of a move"]++
			r.regs[x.Push.GetMoved().ToShard].wanted = true
		case x.Push.GetRegistrationEnded() != nil:
			e := x.Push.GetRegistrationEnded()
			r.ended(shard.ID(e.Shard), e.Registration, e.MovedToShards)
		case x.Response != nil:
			r.answered(x.Response)
		}
	}
}

// ended: the registration is over, and with it what it had; but not what moved.
func (r *roamer) ended(id shard.ID, reg uint64, elsewhere []uint32) {
	p := &r.regs[id]
	if p.reg != reg {
		return
	}
	*p = presence{}
	for _, to := range elsewhere {
		r.regs[to].wanted = true
	}
	if r.state == holding && r.owner == id {
		if r.owner = 0; len(elsewhere) == 0 {
			r.lost("lost with its registration")
		}
	}
}

func (r *roamer) coverage(c *lockv1.RenewAck, sent Time) {
	id := shard.ID(c.Shard)
	p := &r.regs[id]
	if p.reg != c.Registration {
		if p.reg == 0 {
			p.wanted = true // it came with names
		}
		return
	}
	for _, e := range c.Events {
		if l := e.GetLost(); l != nil && r.state == holding && l.Token == r.token && l.Name == r.name {
			r.lost("told of a loss")
		}
	}
	switch {
	case c.Epoch < p.known:
	case c.EventsDropped:
		p.wanted = true
	default:
		p.known = c.Epoch
		if r.owner == id && c.Epoch >= r.epoch {
			r.covered = max(r.covered, sent)
		}
	}
}

func (r *roamer) inventory(inv *lockv1.InventoryEvent) {
	id := shard.ID(inv.Shard)
	p := &r.regs[id]
	if p.reg != inv.Registration || inv.Epoch < p.known {
		return
	}
	p.known, p.wanted = inv.Epoch, false
	for _, to := range inv.MovedToShards {
		if r.regs[to].reg == 0 {
			r.regs[to].wanted = true
		}
	}
	if r.state != holding || r.grantAt >= p.askedAt {
		return
	}
	if slices.ContainsFunc(inv.Holds, func(h *lockv1.InventoryHold) bool { return h.Seq == r.seq && h.Token == r.token && h.Name == r.name }) {
		if r.owner != id {
			r.k.counts["found elsewhere"]++
		}
		r.owner, r.epoch = id, inv.Epoch
		return
	}
	if r.owner == id {
		if r.owner = 0; len(inv.MovedToShards) == 0 {
			r.lost("missing in an inventory")
		}
	}
}

func (r *roamer) answered(resp *nodev1.Response) {
	k := r.k
	f := resp.Failure
	for id := range r.regs {
		p := &r.regs[id]
		if p.asked == 0 || p.asked != resp.Id {
			continue
		}
		p.asked = 0
		switch {
		case resp.GetRegister() != nil:
			// What it knows of the registration is nothing: an inventory comes first.
			p.reg, p.known, p.wanted, p.askedAt = resp.GetRegister().Registration, 0, true, 0
		case resp.GetInventory() != nil:
			r.inventory(resp.GetInventory())
		case f.Detail.Reason == reason.NoRegistration || f.Detail.Reason == reason.Moved:
			r.ended(shard.ID(id), p.reg, nil)
			if to := resp.MovedTo; to != 0 {
				r.regs[to].wanted = true
			}
		case f.Detail.Reason == reason.SessionEnded:
			k.t.Fatalf("a session that has a stream was rejected: %v", f)
		}
		return
	}
	if resp.Id != r.asked {
		return
	}
	if f != nil {
		k.counts[f.Detail.Reason]++
		switch f.Detail.Reason {
		case reason.Frozen:
			r.again = k.now + 10*milli
		case reason.Moved:
			r.at, r.again = shard.ID(resp.MovedTo), 0
		case reason.NotOwner:
			r.at, r.again = k.ownerOf(r.name), k.now+20*milli
		case reason.NotLeader, reason.OutcomeUnknown, reason.ShardOverloaded:
			r.again = k.now + 20*milli
		case reason.NoRegistration:
			r.ended(r.at, r.regs[r.at].reg, nil)
			r.state = idle
		case reason.TokenNotCurrent, reason.NotHolder:
			r.state = idle
		default:
			k.t.Fatalf("%v", f)
		}
		return
	}
	switch {
	case resp.GetAcquire().GetGranted() != nil && r.state == acquiring:
		g := resp.GetAcquire().GetGranted()
		if g.Token <= k.tokens[r.name] {
			k.t.Fatalf("%s: token %d granted after %d", r.name, g.Token, k.tokens[r.name])
		}
		k.tokens[r.name] = g.Token
		k.counts["grants"]++
		r.token, r.state, r.hold, r.grantAt = g.Token, holding, k.now+Time(k.rng.IntN(3000))*milli, k.now
		r.grant, r.covered = r.sentAt+Time(g.LeaseMs)*milli, -r.ttl
		r.owner, r.epoch = shard.ID(g.Shard), g.Epoch
	case resp.GetAcquire().GetEnded() != nil && r.state == acquiring:
		r.state = idle
		if resp.GetAcquire().GetEnded().Reason == lockv1.EndReason_END_REASON_REGISTRATION_ENDED {
			r.ended(r.at, r.regs[r.at].reg, nil)
		}
	case resp.GetDone() != nil && r.state == releasing:
		k.over[holdID(r.name, r.token)] = true
		r.state = idle
	}
}

// read asks any shard about a token that is held, or over.
func (k *roam) read() {
	r := k.rs[k.rng.IntN(len(k.rs))]
	n := k.nodes[k.rng.IntN(len(k.nodes))]
	over := k.over[holdID(r.name, r.token)]
	if r.token == 0 || !n.up || !over && !r.believes() {
		return
	}
	id := k.send(n, 1<<40, k.shards[k.rng.IntN(len(k.shards))], &nodev1.Request{Op: &nodev1.Request_CheckToken{CheckToken: &nodev1.CheckToken{Name: r.name, Token: r.token}}})
	k.reads[id] = roamRead{r, r.name, r.token, over}
}

func (k *roam) readAnswered(q roamRead, resp *nodev1.Response) {
	if resp.GetCheckToken() == nil {
		return
	}
	k.counts["reads"]++
	switch current := resp.GetCheckToken().Current; {
	case q.over && current:
		k.t.Fatalf("a read says that token %d of %s is current, after its release was acknowledged", q.token, q.name)
	case !q.over && !current && q.r.token == q.token && q.r.name == q.name && q.r.believes():
		k.t.Fatalf("a read says that token %d of %s is not current, and its holder still relies on it", q.token, q.name)
	}
}

// wander begins migrations of anything to anywhere, one at a time, calls some of them
// off, and forgets others for a while.
func (k *roam) wander(m *mover, last uint64) *mover {
	if m != nil {
		m.q.Stop = m.q.Stop || k.rng.IntN(400) == 0
		if k.rng.IntN(1500) == 0 {
			m.asked = k.now + 7*second
		}
		if !m.act() {
			return m
		}
		k.counts["migrations"]++
		return nil
	}
	from := k.shards[k.rng.IntN(len(k.shards))]
	to := k.shards[k.rng.IntN(len(k.shards))]
	n := k.leader(from)
	if from == to || n == nil || k.rng.IntN(20) != 0 {
		return nil
	}
	names := slices.Clone(n.w.byShard[from].m.Selectors())
	if k.rng.IntN(2) == 0 {
		for i := range names {
			names[i] = lowerHalf(names[i])
		}
	}
	if k.rng.IntN(3) == 0 {
		names = []shard.Selector{{Prefix: "job/1", HashLast: math.MaxUint64}}
		if !covered(n.w.byShard[from].m.Selectors(), names) {
			return nil
		}
	}
	if len(names) == 0 {
		return nil
	}
	return k.handOver(last+1, from, to, names...)
}

// TestRoam: names wander between three shards under load, while leaders change,
// nodes crash, stand still or are cut off, and messages get lost or come twice;
// nobody believes in a hold while somebody else does, tokens rise, what was released
// is over, and every name has one owner.
func TestRoam(t *testing.T) {
	for seed := range uint64(*roamSeeds) {
		runRoam(t, seed)
	}
}

func runRoam(t *testing.T, seed uint64, opts ...func(*sim)) {
	s := newSim(t, seed, 3, 3, func(s *sim) {
		s.snapshotTime = 30 * milli
		s.policy = SnapshotPolicy{Entries: 300, KeepEntries: 20}
		s.drop, s.dup, s.delayMax = 0.01, 0.02, 3*milli
		for _, o := range opts {
			o(s)
		}
	})
	k := &roam{sim: s, tokens: map[string]uint64{}, over: map[uint64]bool{}, reads: map[uint64]roamRead{}, counts: map[string]int{}}
	for i := range 12 {
		r := &roamer{k: k, stream: StreamID(1000 + i), ttl: 2 * second, regs: make([]presence, len(s.shards)+1), sent: map[uint64]Time{}}
		binary.BigEndian.PutUint64(r.session[8:], uint64(i+1))
		k.rs = append(k.rs, r)
	}
	s.onReply = k.reply
	var m *mover
	var migration, transferID uint64
	var fix []func()
	for end := s.now + 60*second; s.now < end; {
		s.run(5 * milli)
		if m = k.wander(m, migration); m != nil {
			migration = m.q.Migration
		}
		holders := map[string]*roamer{}
		for _, r := range k.rs {
			r.act()
			if !r.believes() {
				continue
			}
			if o := holders[r.name]; o != nil {
				t.Fatalf("seed %d at %d ms: sessions %d (token %d, by shard %d) and %d (token %d, by shard %d) both hold %s", seed, s.now/milli,
					o.stream, o.token, o.owner, r.stream, r.token, r.owner, r.name)
			}
			holders[r.name] = r
		}
		k.read()
		if s.rng.IntN(200) == 0 {
			r := k.rs[s.rng.IntN(len(k.rs))]
			r.silent = s.now + Time(s.rng.IntN(5000))*milli
		}
		if s.rng.IntN(100) == 0 {
			r := k.rs[s.rng.IntN(len(k.rs))]
			r.cutOff, r.cutOffUntil = s.nodes[s.rng.IntN(3)].id, s.now+Time(s.rng.IntN(8000))*milli
		}
		if s.rng.IntN(200) != 0 {
			continue
		}
		for _, f := range fix {
			f()
		}
		fix = nil
		id := s.shards[s.rng.IntN(len(s.shards))]
		if m != nil && s.rng.IntN(2) == 0 {
			id = []shard.ID{m.from, m.q.To}[s.rng.IntN(2)]
		}
		n := s.leader(id)
		if n == nil {
			n = s.nodes[s.rng.IntN(len(s.nodes))]
		}
		switch s.rng.IntN(6) {
		case 0:
			if n.up {
				n.crash()
				fix = append(fix, n.restart)
			}
		case 1:
			s.partition(n.id)
			fix = append(fix, s.heal)
		case 2:
			if n.up && !n.paused {
				n.pause()
				fix = append(fix, func() {
					if n.up && n.paused {
						n.resume()
					}
				})
			}
		case 3:
			transferID++
			n.in.Transfers = append(n.in.Transfers, Transfer{ID: transferID, Shard: id, To: s.nodes[int(n.id)%3].id})
		case 4:
			s.drop = 0.2
			fix = append(fix, func() { s.drop = 0.01 })
		case 5: // nobody takes names in for a while
			s.moves.lose = func(*MigrationStep, *MigrationStepDone) bool { return true }
			fix = append(fix, func() { s.moves.lose = nil })
		}
	}
	for _, f := range fix {
		f()
	}
	s.drop = 0
	if m != nil {
		m.q.Stop = true
		m.finish(30 * second)
	}
	s.oneOwner()
	s.checkReplicas()
	var c Counters
	for _, n := range s.nodes {
		x := n.w.Counters()
		c.SlicesMoved += x.SlicesMoved
		c.SlicesUnfrozen += x.SlicesUnfrozen
		c.PauseLongest = max(c.PauseLongest, x.PauseLongest)
	}
	if testing.Verbose() {
		t.Logf("seed %d: %d moved, %d came back, longest pause %d ms, %v", seed, c.SlicesMoved, c.SlicesUnfrozen, c.PauseLongest/1e6, k.counts)
	}
	if k.counts["grants"] < 100 || k.counts["migrations"] < 8 || k.counts["found elsewhere"] == 0 {
		t.Errorf("seed %d: too little happened", seed)
	}
}
