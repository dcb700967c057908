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

var migrationSeeds = flag.Int("migration.seeds", 4, "seeds of the randomised soak of migrations")

// migratingClient is a session whose locks migrate between shards. Like the gateway and SDK, it follows MOVED
// redirects and attributes a hold to the registration whose inventory last listed it. Only acks of that
// registration extend the hold's lease.
type migratingClient struct {
	k           *migrationSoak
	session     [16]byte
	stream      StreamID
	ttl         Time
	regs        []shardSession // by shard
	number      uint64
	sent        map[uint64]Time
	renewAt     Time
	pausedUntil Time // sends nothing before this time
	// cutOff is a node from which the client is partitioned until cutOffUntil.
	cutOff      NodeID
	cutOffUntil Time

	seq       uint64
	name      string
	state     soakState
	at        shard.ID // current route of the name
	requestID uint64   // ID of the latest request
	retryAt   Time     // time of the next retry
	sentAt    Time     // first send of the current acquire
	hold      Time     // when to release
	token     uint64
	grantAt   Time
	grant     Time // end of the grant's lease
	covered   Time // send time of the newest renewal that extended the hold's lease
	// owner is the shard known to have the hold as of the epoch below, or 0 during a migration.
	owner shard.ID
	epoch uint64
}

// shardSession is the client's view of its registration in one shard.
type shardSession struct {
	reg, known  uint64
	requestID   uint64 // ID of the Register or Inventory in flight
	requestedAt Time
	needsResync bool // acks extend no lease until the inventory has been read
}

type migrationSoak struct {
	*sim
	rs       []*migratingClient
	tokens   map[string]uint64
	released map[uint64]bool // holds whose release was acknowledged, by holdID
	reads    map[uint64]migrationRead
	counts   map[string]int
}

type migrationRead struct {
	r        *migratingClient
	name     string
	token    uint64
	released bool
}

func holdID(name string, token uint64) uint64 { return shard.HashName(name) ^ token }

func (r *migratingClient) leaseValid() bool {
	return r.state == holding && r.k.now < max(r.grant, r.covered+r.ttl)
}

// ownerOf returns the shard whose leader owns the name.
func (k *migrationSoak) ownerOf(name string) shard.ID {
	for _, id := range k.shards {
		if n := k.leader(id); n != nil && n.w.byShard[id].m.Owns(name) {
			return id
		}
	}
	return k.shards[0]
}

func (r *migratingClient) reaches(n *simNode) bool {
	return n.id != r.cutOff || r.k.now >= r.cutOffUntil
}

func (r *migratingClient) send(to shard.ID, req *nodev1.Request) uint64 {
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

// ensureRegistered registers and resyncs the session in a shard, and reports whether both are done.
func (r *migratingClient) ensureRegistered(id shard.ID) bool {
	p := &r.regs[id]
	if p.reg != 0 && !p.needsResync {
		return true
	}
	if r.k.now-p.requestedAt < 300*milli {
		return false
	}
	p.requestedAt = r.k.now
	if p.reg == 0 {
		p.requestID = r.send(id, &nodev1.Request{Op: &nodev1.Request_Register{Register: &nodev1.Register{
			SessionId: r.session[:], Client: "roamer", TtlMs: uint64(r.ttl / milli), StreamGen: 1}}})
	} else {
		p.requestID = r.send(id, &nodev1.Request{
			Op: &nodev1.Request_Inventory{Inventory: &nodev1.Inventory{Registration: p.reg}},
		})
	}
	return false
}

func (r *migratingClient) act() {
	k := r.k
	if k.now < r.pausedUntil {
		return
	}
	if k.now >= r.renewAt {
		r.renew()
		r.renewAt = k.now + r.ttl/3
	}
	for _, id := range k.shards {
		if p := &r.regs[id]; p.needsResync {
			r.ensureRegistered(id)
		}
	}
	switch r.state {
	case idle:
		if k.rng.IntN(30) == 0 {
			r.seq++
			r.name = fmt.Sprintf("job/%d", k.rng.IntN(4))
			r.at, r.token, r.state, r.sentAt, r.retryAt = k.ownerOf(r.name), 0, acquiring, 0, 0
		}
	case holding:
		if !r.leaseValid() || k.now >= r.hold {
			r.state, r.retryAt = releasing, 0
		}
	}
	if r.state != acquiring && r.state != releasing || k.now < r.retryAt || !r.ensureRegistered(r.at) {
		return
	}
	r.retryAt = k.now + 700*milli
	header, id := &nodev1.SessionHeader{Registration: r.regs[r.at].reg, StreamGen: 1}, &nodev1.AcquireId{Seq: r.seq}
	if r.state == releasing {
		r.requestID = r.send(r.at, &nodev1.Request{
			Op: &nodev1.Request_Release{Release: &nodev1.Release{Header: header, Id: id, Name: r.name, Token: r.token}},
		})
		return
	}
	if r.sentAt == 0 {
		r.sentAt = k.now
	}
	r.requestID = r.send(r.at,
		&nodev1.Request{Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{Header: header, Id: id, Name: r.name,
			Mode: lockv1.Mode_MODE_EXCLUSIVE, WaitMs: 3000}}})
}

func (r *migratingClient) renew() {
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
			node.in.Renewals = append(node.in.Renewals, Renewals{
				Stream: r.stream, Batch: &nodev1.RenewBatch{Renewals: []*nodev1.Renew{n}},
			})
		}
	}
}

// lost records the loss of the hold under the given cause.
func (r *migratingClient) lost(desc string) {
	r.k.counts[desc]++
	r.state = idle
}

func (k *migrationSoak) reply(n *simNode, x Reply) {
	if x.Response != nil {
		if q, ok := k.reads[x.Response.Id]; ok {
			k.checkRead(q, x.Response)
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
				r.handleAck(c, r.sent[x.Renewed.Number])
			}
		case x.Push.GetMoved() != nil:
			k.counts["moved pushes"]++
			r.regs[x.Push.GetMoved().ToShard].needsResync = true
		case x.Push.GetRegistrationEnded() != nil:
			e := x.Push.GetRegistrationEnded()
			r.ended(shard.ID(e.Shard), e.Registration, e.MovedToShards)
		case x.Response != nil:
			r.handleResponse(x.Response)
		}
	}
}

// ended handles the end of a registration. Its hold is lost unless it may have migrated.
func (r *migratingClient) ended(id shard.ID, reg uint64, movedTo []uint32) {
	p := &r.regs[id]
	if p.reg != reg {
		return
	}
	*p = shardSession{}
	for _, to := range movedTo {
		r.regs[to].needsResync = true
	}
	if r.state == holding && r.owner == id {
		if r.owner = 0; len(movedTo) == 0 {
			r.lost("lost with its registration")
		}
	}
}

func (r *migratingClient) handleAck(c *lockv1.RenewAck, sent Time) {
	id := shard.ID(c.Shard)
	p := &r.regs[id]
	if p.reg != c.Registration {
		if p.reg == 0 {
			p.needsResync = true // a migration created the registration
		}
		return
	}
	for _, e := range c.Events {
		if l := e.GetLost(); l != nil && r.state == holding && l.Token == r.token && l.Name == r.name {
			r.lost("loss events")
		}
	}
	switch {
	case c.Epoch < p.known:
	case c.EventsDropped:
		p.needsResync = true
	default:
		p.known = c.Epoch
		if r.owner == id && c.Epoch >= r.epoch {
			r.covered = max(r.covered, sent)
		}
	}
}

func (r *migratingClient) inventory(inv *lockv1.InventoryEvent) {
	id := shard.ID(inv.Shard)
	p := &r.regs[id]
	if p.reg != inv.Registration || inv.Epoch < p.known {
		return
	}
	p.known, p.needsResync = inv.Epoch, false
	for _, to := range inv.MovedToShards {
		if r.regs[to].reg == 0 {
			r.regs[to].needsResync = true
		}
	}
	if r.state != holding || r.grantAt >= p.requestedAt {
		return
	}
	if slices.ContainsFunc(inv.Holds, func(h *lockv1.InventoryHold) bool {
		return h.Seq == r.seq && h.Token == r.token && h.Name == r.name
	}) {
		if r.owner != id {
			r.k.counts["migrated holds"]++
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

func (r *migratingClient) handleResponse(resp *nodev1.Response) {
	k := r.k
	f := resp.Failure
	for id := range r.regs {
		p := &r.regs[id]
		if p.requestID == 0 || p.requestID != resp.Id {
			continue
		}
		p.requestID = 0
		switch {
		case resp.GetRegister() != nil:
			// The registration may already have state, so resync first.
			p.reg, p.known, p.needsResync, p.requestedAt = resp.GetRegister().Registration, 0, true, 0
		case resp.GetInventory() != nil:
			r.inventory(resp.GetInventory())
		case f.Detail.Reason == reason.NoRegistration || f.Detail.Reason == reason.Moved:
			r.ended(shard.ID(id), p.reg, nil)
			if to := resp.MovedTo; to != 0 {
				r.regs[to].needsResync = true
			}
		case f.Detail.Reason == reason.SessionEnded:
			k.t.Fatalf("a session that has a stream was rejected: %v", f)
		}
		return
	}
	if resp.Id != r.requestID {
		return
	}
	if f != nil {
		k.counts[f.Detail.Reason]++
		switch f.Detail.Reason {
		case reason.Frozen:
			r.retryAt = k.now + 10*milli
		case reason.Moved:
			r.at, r.retryAt = shard.ID(resp.MovedTo), 0
		case reason.NotOwner:
			r.at, r.retryAt = k.ownerOf(r.name), k.now+20*milli
		case reason.NotLeader, reason.OutcomeUnknown, reason.ShardOverloaded:
			r.retryAt = k.now + 20*milli
		case reason.NoRegistration:
			r.ended(r.at, r.regs[r.at].reg, nil)
			r.state = idle
		case reason.TokenNotCurrent, reason.NotHolder:
			r.state = idle
		default:
			k.t.Fatalf("unexpected result: %v", f)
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
		k.released[holdID(r.name, r.token)] = true
		r.state = idle
	}
}

// read sends a CheckToken for a held or released fencing token to a random shard.
func (k *migrationSoak) read() {
	r := k.rs[k.rng.IntN(len(k.rs))]
	n := k.nodes[k.rng.IntN(len(k.nodes))]
	over := k.released[holdID(r.name, r.token)]
	if r.token == 0 || !n.up || !over && !r.leaseValid() {
		return
	}
	id := k.send(n, 1<<40, k.shards[k.rng.IntN(len(k.shards))], &nodev1.Request{
		Op: &nodev1.Request_CheckToken{CheckToken: &nodev1.CheckToken{Name: r.name, Token: r.token}},
	})
	k.reads[id] = migrationRead{r, r.name, r.token, over}
}

func (k *migrationSoak) checkRead(q migrationRead, resp *nodev1.Response) {
	if resp.GetCheckToken() == nil {
		return
	}
	k.counts["reads"]++
	switch current := resp.GetCheckToken().Current; {
	case q.released && current:
		k.t.Fatalf("a read says that token %d of %s is current, after its release was acknowledged", q.token, q.name)
	case !q.released && !current && q.r.token == q.token && q.r.name == q.name && q.r.leaseValid():
		k.t.Fatalf("a read says that token %d of %s is not current, and its holder still relies on it", q.token, q.name)
	}
}

// driveMigrations runs random migrations, one at a time. It stops some early and suspends others.
func (k *migrationSoak) driveMigrations(m *migrationDriver, last uint64) *migrationDriver {
	if m != nil {
		m.q.Stop = m.q.Stop || k.rng.IntN(400) == 0
		if k.rng.IntN(1500) == 0 {
			m.requestedAt = k.now + 7*second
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
	return k.migrate(last+1, from, to, names...)
}

// TestMigrationSoak migrates names between three shards under load, with transfers, crashes, pauses,
// partitions, and message loss and duplication. It checks mutual exclusion, increasing fencing tokens, linearizable
// reads and unique ownership.
func TestMigrationSoak(t *testing.T) {
	for seed := range uint64(*migrationSeeds) {
		runMigrationSoak(t, seed)
	}
}

func runMigrationSoak(t *testing.T, seed uint64, opts ...func(*sim)) {
	s := newSim(t, seed, 3, 3, func(s *sim) {
		s.snapshotTime = 30 * milli
		s.policy = SnapshotPolicy{Entries: 300, KeepEntries: 20}
		s.drop, s.dup, s.delayMax = 0.01, 0.02, 3*milli
		for _, o := range opts {
			o(s)
		}
	})
	k := &migrationSoak{
		sim: s, tokens: map[string]uint64{}, released: map[uint64]bool{}, reads: map[uint64]migrationRead{},
		counts: map[string]int{},
	}
	for i := range 12 {
		r := &migratingClient{
			k: k, stream: StreamID(1000 + i), ttl: 2 * second, regs: make([]shardSession, len(s.shards)+1),
			sent: map[uint64]Time{},
		}
		binary.BigEndian.PutUint64(r.session[8:], uint64(i+1))
		k.rs = append(k.rs, r)
	}
	s.onReply = k.reply
	var m *migrationDriver
	var migration, transferID uint64
	var fix []func()
	for end := s.now + 60*second; s.now < end; {
		s.run(5 * milli)
		if m = k.driveMigrations(m, migration); m != nil {
			migration = m.q.Migration
		}
		holders := map[string]*migratingClient{}
		for _, r := range k.rs {
			r.act()
			if !r.leaseValid() {
				continue
			}
			if o := holders[r.name]; o != nil {
				t.Fatalf("seed %d at %d ms: sessions %d (token %d, by shard %d) and %d (token %d, by shard %d) "+
					"both hold %s", seed, s.now/milli,
					o.stream, o.token, o.owner, r.stream, r.token, r.owner, r.name)
			}
			holders[r.name] = r
		}
		k.read()
		if s.rng.IntN(200) == 0 {
			r := k.rs[s.rng.IntN(len(k.rs))]
			r.pausedUntil = s.now + Time(s.rng.IntN(5000))*milli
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
		case 5: // drop all migration steps for a while
			s.stepNet.lose = func(*MigrationStep, *MigrationStepDone) bool { return true }
			fix = append(fix, func() { s.stepNet.lose = nil })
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
	s.checkOwnership()
	s.checkReplicas()
	var c Counters
	for _, n := range s.nodes {
		x := n.w.Counters()
		c.SpansMoved += x.SpansMoved
		c.SpansUnfrozen += x.SpansUnfrozen
		c.FreezeTimeMax = max(c.FreezeTimeMax, x.FreezeTimeMax)
	}
	if testing.Verbose() {
		t.Logf("seed %d: %d spans migrated, %d unfrozen, longest pause %d ms, %v",
			seed, c.SpansMoved, c.SpansUnfrozen, c.FreezeTimeMax/1e6, k.counts)
	}
	if k.counts["grants"] < 100 || k.counts["migrations"] < 8 || k.counts["migrated holds"] == 0 {
		t.Errorf("seed %d: too few grants, migrations or migrated holds", seed)
	}
}
