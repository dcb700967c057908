package worker

import (
	"flag"
	"fmt"
	"hash/fnv"
	"io"
	"slices"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

var soakSeeds = flag.Int("soak.seeds", 6, "seeds of the randomised soak")

// soaker is a client that uses its leases to the limit: a grant's lease_ms from the first send of the
// acquire, and one TTL from the send of each acked renewal.
type soaker struct {
	*client
	k           *soak
	name        string
	state       soakState
	sentAt      Time // first send of the current acquire
	requestedAt Time // latest send
	requestID   uint64
	token       uint64
	grant       Time // end of the grant's lease
	hold        Time // when to release
	renewAt     Time
	term        uint64
	dead        Time // sends no renewals before this time
	regAt       Time
	regID       uint64
}

type soakState int

const (
	idle soakState = iota
	acquiring
	holding
	releasing
	registering
)

type soak struct {
	*sim
	cs       []*soaker
	byID     map[uint64]*soaker
	tokens   map[string]uint64 // newest fencing token per name
	grants   int
	reads    map[uint64]soakRead
	served   int
	released map[uint64]bool // fencing tokens whose release was acknowledged
	move     *move           // replica move in progress
	moves    int
}

// advanceMove continues the current replica move or starts a random one. A move either relocates a voter, or
// adds a learner that a later move removes.
func (k *soak) advanceMove() {
	if k.move != nil {
		if k.move.act() {
			k.move = nil
			k.moves++
		}
		return
	}
	if k.rng.IntN(100) != 0 {
		return
	}
	id := shard.ID(min(k.rng.IntN(4), 1)) // the meta shard one time in four, otherwise shard 1
	ps := k.listed(id)
	if i := slices.IndexFunc(ps, func(p Peer) bool { return p.Learner }); i >= 0 {
		k.move = &move{s: k.sim, id: id, from: ps[i], step: moveRemove}
		return
	}
	free := slices.DeleteFunc(slices.Clone(k.nodes), func(n *simNode) bool {
		return slices.ContainsFunc(ps, func(p Peer) bool { return p.Node == n.id })
	})
	k.move = k.sim.move(id, ps[k.rng.IntN(len(ps))].Node, free[k.rng.IntN(len(free))].id)
	if k.rng.IntN(4) == 0 {
		k.move.stop = moveSwap
	}
}

// soakRead is a CheckToken in flight. When it was sent, the fencing token was either held by c or released.
type soakRead struct {
	c        *soaker
	token    uint64
	released bool
}

// read sends a CheckToken to a random node.
func (k *soak) read() {
	c := k.cs[k.rng.IntN(len(k.cs))]
	n := k.nodes[k.rng.IntN(len(k.nodes))]
	if c.token == 0 || !n.up || !k.released[c.token] && !c.leaseValid() {
		return
	}
	id := k.send(n, 1<<40, 1, &nodev1.Request{
		Op: &nodev1.Request_CheckToken{CheckToken: &nodev1.CheckToken{Name: c.name, Token: c.token}},
	})
	k.reads[id] = soakRead{c, c.token, k.released[c.token]}
}

func (k *soak) checkRead(r soakRead, resp *nodev1.Response) {
	if resp.GetCheckToken() == nil {
		return
	}
	k.served++
	switch current := resp.GetCheckToken().Current; {
	case r.released && current:
		k.t.Fatalf("a read says that token %d is current, after its release was acknowledged", r.token)
	case !r.released && !current && r.c.token == r.token && r.c.leaseValid():
		k.t.Fatalf("a read says that token %d is not current, and its holder still relies on it", r.token)
	}
}

// leaseValid reports whether the client may still act on its hold.
func (c *soaker) leaseValid() bool {
	return c.state == holding && c.k.now < max(c.grant, c.covered+Time(c.ttl)*milli)
}

// reply dispatches a worker's reply to its client.
func (k *soak) reply(_ *simNode, r Reply) {
	switch {
	case r.Renewed != nil:
		for _, c := range k.cs {
			if c.stream != r.Stream {
				continue
			}
			for _, cv := range r.Renewed.Acks {
				if cv.Registration != c.reg || cv.Shard != uint32(c.shard) {
					continue
				}
				for _, e := range cv.Events {
					if l := e.GetLost(); l != nil && l.Token == c.token && c.state == holding {
						c.state = idle
					}
				}
				c.epoch = max(c.epoch, cv.Epoch)
				c.covered = max(c.covered, c.sent[r.Renewed.Number])
			}
		}
	case r.Push != nil:
		if e := r.Push.GetRegistrationEnded(); e != nil {
			for _, c := range k.cs {
				if c.stream == r.Stream && c.reg == e.Registration && c.shard == 1 {
					c.reregister()
				}
			}
		}
	case r.Response != nil:
		if rd, ok := k.reads[r.Response.Id]; ok {
			k.checkRead(rd, r.Response)
			return
		}
		if c := k.byID[r.Response.Id]; c != nil && (r.Response.Id == c.requestID || r.Response.Id == c.regID) {
			c.handleResponse(r.Response)
		}
	}
}

// reregister resets the client after its registration has ended.
func (c *soaker) reregister() {
	c.state, c.regAt, c.covered, c.grant, c.token, c.epoch = registering, 0, 0, 0, 0, 0
}

func (c *soaker) handleResponse(resp *nodev1.Response) {
	if f := resp.Failure; f != nil {
		switch f.Detail.Reason {
		case reason.NotLeader, reason.OutcomeUnknown, reason.ShardOverloaded:
			c.requestedAt = 0 // retry soon
		case reason.NoRegistration:
			c.reregister()
		case reason.TokenNotCurrent:
			c.state = idle
		default:
			c.k.t.Fatalf("client %d: %v", c.stream, f)
		}
		return
	}
	switch {
	case resp.GetRegister() != nil && c.state == registering:
		c.reg, c.state, c.epoch = resp.GetRegister().Registration, idle, resp.GetRegister().Epoch
	case resp.GetAcquire().GetGranted() != nil && c.state == acquiring:
		g := resp.GetAcquire().GetGranted()
		if g.Registration != c.reg {
			return
		}
		c.k.grants++
		c.token = g.Token
		c.grant = c.sentAt + Time(g.LeaseMs)*milli
		c.state = holding
		c.hold = c.k.now + Time(c.k.rng.IntN(400))*milli
		if g.Token <= c.k.tokens[c.name] {
			c.k.t.Fatalf("%s: token %d granted after %d", c.name, g.Token, c.k.tokens[c.name])
		}
		c.k.tokens[c.name] = g.Token
	case resp.GetAcquire().GetEnded() != nil && c.state == acquiring:
		c.state = idle
		if resp.GetAcquire().GetEnded().Reason == lockv1.EndReason_END_REASON_REGISTRATION_ENDED {
			c.reregister()
		}
	case resp.GetDone() != nil && c.state == releasing:
		c.k.released[c.token] = true
		c.state = idle
	}
}

// act runs the client for one instant.
func (c *soaker) act() {
	k := c.k
	n := k.leader(1)
	// Occasionally follow a stale leader hint.
	if n == nil || k.rng.IntN(20) == 0 {
		n = k.nodes[k.rng.IntN(len(k.nodes))]
	}
	if !n.up {
		return
	}
	if k.now >= c.renewAt && k.now >= c.dead {
		c.renew()
		c.renewAt = k.now + Time(c.ttl)*milli/3
	}
	send := func(req *nodev1.Request) uint64 {
		id := k.send(n, c.stream, 1, req)
		k.byID[id] = c
		c.requestedAt = k.now
		return id
	}
	again := k.now-c.requestedAt > 700*milli
	if st, ok := n.w.Status(1); ok && st.Term > c.term && st.Leader != 0 {
		c.term, again = st.Term, true
	}
	switch c.state {
	case registering:
		if k.now >= c.dead && k.now-c.regAt > 500*milli {
			c.regAt = k.now
			c.regID = send(&nodev1.Request{Op: &nodev1.Request_Register{Register: &nodev1.Register{
				SessionId: c.session[:], Client: "soak", TtlMs: c.ttl, StreamGen: c.streamGen}}})
		}
	case idle:
		if k.now < c.dead || k.rng.IntN(50) != 0 {
			return
		}
		c.seq++
		c.name, c.token = k.nameIn(1, k.rng.IntN(3)), 0
		c.state, c.sentAt = acquiring, k.now
		c.requestID = send(c.acquireReq(c.seq, c.name, uint64(k.rng.IntN(2)*2000)))
	case acquiring:
		if again {
			c.requestID = send(c.acquireReq(c.seq, c.name, 2000))
		}
	case holding:
		switch {
		case !c.leaseValid():
			// The lease has expired locally; release the lock.
			c.state = releasing
			c.requestedAt = 0
		case k.now >= c.hold && k.now >= c.dead:
			c.state = releasing
			c.requestedAt = 0
		}
	case releasing:
		if again {
			c.requestID = send(&nodev1.Request{Op: &nodev1.Request_Release{Release: &nodev1.Release{
				Header: &nodev1.SessionHeader{Registration: c.reg, StreamGen: c.streamGen},
				Id:     &nodev1.AcquireId{Seq: c.seq}, Name: c.name, Token: c.token}}})
		}
	}
}

// TestSoak runs clients under random crashes, partitions, pauses, transfers, replica moves, slow disks and
// message loss. It checks mutual exclusion, increasing fencing tokens, linearizable reads and replica convergence.
func TestSoak(t *testing.T) {
	for seed := range uint64(*soakSeeds) {
		runSoak(t, seed)
	}
}

func runSoak(t *testing.T, seed uint64, opts ...func(*sim)) {
	voters := 3 + 2*int(seed%2)
	nodes := voters + 2
	s := newSim(t, seed, nodes, 1, func(s *sim) {
		s.spare, s.snapshotTime = 2, 30*milli
		s.policy = SnapshotPolicy{Entries: 150, KeepEntries: 20}
		s.drop, s.dup, s.delayMax = 0.01, 0.02, 5*milli
		for _, o := range opts {
			o(s)
		}
	})
	k := &soak{
		sim: s, byID: map[uint64]*soaker{}, tokens: map[string]uint64{}, reads: map[uint64]soakRead{},
		released: map[uint64]bool{},
	}
	s.waitLeader(1)
	for range 12 {
		k.cs = append(k.cs, &soaker{client: s.client(1, 2_000), k: k})
	}
	s.onReply = k.reply
	var transferID uint64
	minority := (voters - 1) / 2
	var fix []func()
	for end := s.now + 60*second; s.now < end; {
		s.run(5 * milli)
		for _, c := range k.cs {
			c.act()
		}
		k.read()
		k.advanceMove()
		holders := map[string]*soaker{}
		for _, c := range k.cs {
			if c.leaseValid() {
				if o := holders[c.name]; o != nil {
					t.Fatalf("seed %d at %d ms: clients %d (token %d) and %d (token %d) both hold %s",
						seed, s.now/milli, o.stream, o.token, c.stream, c.token, c.name)
				}
				holders[c.name] = c
			}
		}
		if s.rng.IntN(150) == 0 { // a client stops renewing for a while
			c := k.cs[s.rng.IntN(len(k.cs))]
			c.dead = s.now + Time(s.rng.IntN(6000))*milli
		}
		if s.rng.IntN(200) != 0 {
			continue
		}
		for _, f := range fix {
			f()
		}
		fix = nil
		for range 1 + s.rng.IntN(minority) {
			n := s.nodes[s.rng.IntN(nodes)]
			if l := s.leader(1); l != nil && s.rng.IntN(2) == 0 {
				n = l
			}
			switch s.rng.IntN(7) {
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
				n.stuckDisk = true
				fix = append(fix, func() { n.stuckDisk = false })
			case 4:
				if l := s.leader(1); l != nil {
					transferID++
					l.in.Transfers = append(l.in.Transfers, Transfer{ID: transferID, Shard: 1, To: n.id})
				}
			case 5:
				s.drop = 0.2
				fix = append(fix, func() { s.drop = 0.01 })
			case 6: // power loss on all nodes
				if s.rng.IntN(3) == 0 {
					for _, n := range s.nodes {
						n.crash()
					}
					for _, n := range s.nodes {
						n.start()
					}
				}
			}
		}
	}
	for _, f := range fix {
		f()
	}
	s.drop = 0
	s.heal()
	if k.move != nil {
		k.move.finish()
	}
	s.checkReplicas()
	if k.grants < 100 {
		t.Errorf("seed %d: only %d grants", seed, k.grants)
	}
	if testing.Verbose() {
		var c Counters
		for _, n := range s.nodes {
			x := n.w.Counters()
			c.Expired += x.Expired
			c.SnapshotsInstalled += x.SnapshotsInstalled
			c.SnapshotsWritten += x.SnapshotsWritten
			c.OutcomeUnknown += x.OutcomeUnknown
			c.Renewals += x.Renewals
			c.Misdirected += x.Misdirected
		}
		t.Logf("seed %d: %d grants, %d reads, %d transfers, %d moves, %+v",
			seed, k.grants, k.served, transferID, k.moves, c)
	}
}

// Identical inputs produce byte-identical outputs (W9).
func TestDeterminism(t *testing.T) {
	for desc, run := range map[string]func(*testing.T, uint64, ...func(*sim)){
		"soak": runSoak, "migrations": runMigrationSoak,
	} {
		var sums [2]uint64
		for i := range sums {
			h := fnv.New64a()
			clientSeq, lastDriveID = 0, 0
			run(t, 3, func(s *sim) { s.trace = traceTo(h) })
			sums[i] = h.Sum64()
		}
		if sums[0] != sums[1] {
			t.Errorf("%s: two runs from the same seed differ", desc)
		}
	}
}

// traceTo returns a trace function that writes the workers' output to h.
func traceTo(h io.Writer) func(*simNode, *Input, *Output) {
	return func(n *simNode, _ *Input, o *Output) {
		fmt.Fprint(h, n.id, n.s.now, o.Next, len(o.Snapshots), o.RemoveFiles, o.Leaders, o.Transfers, o.Logs,
			o.MigrationProgress)
		for _, m := range o.Messages {
			b, _ := proto.MarshalOptions{Deterministic: true}.Marshal(m.Msg)
			fmt.Fprint(h, m.Shard, m.Peer, b)
		}
		for _, a := range o.Appends {
			fmt.Fprint(h, a.Shard, len(a.Entries), a.HardState, a.NeedSync, a.TruncateTo, len(a.Responses))
		}
		for _, st := range o.MigrationSteps {
			fmt.Fprint(h, st.ID, st.Shard, st.Kind, *st.Migration)
		}
		for _, d := range o.MigrationStepsDone {
			fmt.Fprint(h, d.ID, d.Err, d.Leader, d.Result.Status)
		}
		for _, r := range o.Replies {
			for _, m := range []proto.Message{r.Response, r.Renewed, r.Push} {
				b, _ := proto.MarshalOptions{Deterministic: true}.Marshal(m)
				fmt.Fprint(h, r.Stream, b)
			}
		}
	}
}
