package shard

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand"
	"reflect"
	"slices"
	"testing"
)

// world is a set of shards that migrate names under a random client workload. The leaders that run migrations
// crash, and commands may be delayed or duplicated.
type world struct {
	t           testing.TB
	rng         *rand.Rand
	shards      []*testShard
	names       []string
	last        map[string]Token // the last token granted for each name
	sessions    []SessionID
	numSessions byte
	seq         uint64
	sent        []sentAcquire // acquires that may be repeated
	done        []sentAcquire // below first_incomplete_seq, and still in the network
	ended       map[uint64]bool
	closed      map[SessionID]bool
	migrations  uint64
	spans       map[uint64]uint32
	late        []delayedCommand
	exports     map[exportKey]exportedModel
	count       map[string]int
	counted     []string // the names of counted locks
	settings    testSettings
}

type sentAcquire struct {
	session SessionID
	cmd     Command
}

type delayedCommand struct {
	to  *testShard
	cmd Command
}

// exportKey identifies an export of a span.
type exportKey struct {
	migration uint64
	span      uint32
	read      uint64
}

type exportedModel struct {
	at    int64 // the source's time
	sel   Selector
	locks map[string]*lockModel

	limitsGeneration uint64
}

func newWorld(t testing.TB, seed int64) *world {
	w := &world{
		t: t, rng: rand.New(rand.NewSource(seed)), last: map[string]Token{}, ended: map[uint64]bool{},
		closed: map[SessionID]bool{},
		spans:  map[uint64]uint32{}, exports: map[exportKey]exportedModel{}, count: map[string]int{},
	}
	for i := range 8 {
		w.names = append(w.names, fmt.Sprintf("%s%d", []string{"a/", "a/b/", "c"}[i%3], i))
	}
	for i := range 3 {
		// Some shards start with the same token counter, so that their fencing tokens collide.
		cfg := Config{ID: ID(i + 1), Floor: uint64(1000 * (1 + i*w.rng.Intn(2))), Index: 10, Term: 1}
		s := &testShard{
			w: w, id: cfg.ID, time: LeaderTime(i * 50e9), locks: map[string]*lockModel{},
			regs: map[SessionID]Registration{}, closed: map[SessionID]Reason{},
		}
		if i == 0 {
			cfg.Owns = everything()
			for _, n := range w.names {
				s.locks[n] = &lockModel{}
			}
		}
		for range 2 {
			s.rep = append(s.rep, New(cfg))
		}
		s.rep[1].gcBudget = gcBudget{w.rng.Intn(2), 1, w.rng.Intn(2), 1}
		w.shards = append(w.shards, s)
	}
	for range 4 {
		w.addSession()
	}
	return w
}

func (w *world) addSession() {
	w.numSessions++
	w.sessions = append(w.sessions, SessionID{w.numSessions})
}

func (w *world) client(s SessionID) string { return fmt.Sprintf("client-%d", s[0]) }

func (w *world) owner(name string) *testShard {
	i := slices.IndexFunc(w.shards, func(s *testShard) bool { return s.locks[name] != nil && s.frozenAt(name) == nil })
	if i < 0 {
		i = slices.IndexFunc(w.shards, func(s *testShard) bool { return s.locks[name] != nil })
	}
	return w.shards[i]
}

// apply applies a command to both replicas, calls updateModel with the result, and checks that the replicas
// and the model agree.
func (s *testShard) apply(c Command, updateModel func(r Result)) Result {
	t := s.w.t
	b := Batch{Time: s.time, Commands: []Command{c}}
	data := b.AppendTo(nil)
	s.log = append(s.log, entry{1, data})
	var outs [2]ApplyResult
	nextToken := s.rep[0].NextToken()
	s.rep[0].TrackPrefixes([]string{"", "a"}) // Check verifies the counts
	for i, m := range s.rep {
		if err := m.Apply(m.Applied()+1, 1, data, &outs[i]); err != nil {
			t.Fatal(err)
		}
		if err := m.Check(); err != nil {
			t.Fatalf("shard %d, replica %d after %+v %+v: %v", s.id, i, c, c.Migration, err)
		}
	}
	if !reflect.DeepEqual(outs[0], outs[1]) {
		t.Fatalf("shard %d: replicas returned different results for %+v %+v\n%+v\n%+v",
			s.id, c, c.Migration, outs[0], outs[1])
	}
	if s.rep[0].Hash() != s.rep[1].Hash() {
		t.Fatalf("shard %d: replicas differ after %+v %+v", s.id, c, c.Migration)
	}
	r := outs[0].Results[0]
	updateModel(r)
	for _, e := range outs[0].Events {
		switch e.Kind {
		case EventRegistered:
			s.regs[e.Session] = e.Registration
		case EventGranted:
			s.granted(e.Name, e.Session, seqOf(e.Acquire), e.Token)
		}
	}
	if c.Kind == KindAcquire && r.State == AcquireGranted && r.Token >= nextToken { // after the grants of its stamp
		s.granted(c.Name, s.session(r.Registration), seqOf(c.Acquire), r.Token)
	}
	s.w.checkOwnership()
	s.compare()
	s.restart()
	return r
}

// restart replaces a replica by one that loads an older snapshot and replays the
// log since.
func (s *testShard) restart() {
	w := s.w
	if s.open == nil {
		if w.rng.Intn(10) == 0 {
			s.open = s.rep[w.rng.Intn(2)].Snapshot()
		}
		return
	}
	if w.rng.Intn(4) > 0 {
		return
	}
	var buf bytes.Buffer
	if _, err := s.open.WriteTo(&buf); err != nil {
		w.t.Fatal(err)
	}
	m, err := Restore(&buf)
	if err != nil {
		w.t.Fatal(err)
	}
	if err := m.Check(); err != nil {
		w.t.Fatal("restored: ", err)
	}
	if m.Hash() != s.open.Hash() {
		w.t.Fatal("hash mismatch in a restored snapshot")
	}
	var out ApplyResult
	for _, e := range s.log[s.open.Index()-10:] {
		if err := m.Apply(m.Applied()+1, e.term, e.data, &out); err != nil {
			w.t.Fatal(err)
		}
	}
	i := w.rng.Intn(2)
	if m.Hash() != s.rep[i].Hash() {
		w.t.Fatal("hash mismatch in a restarted replica")
	}
	m.gcBudget = s.rep[i].gcBudget
	s.rep[i] = m
	s.open.Close()
	s.open = nil
}

// setSender makes a command name the session's live registration, or else the session, as a leader does.
func (s *testShard) setSender(c *Command, id SessionID) {
	c.Registration = s.regs[id]
	if c.Registration == 0 {
		c.Session, c.Client, c.TTL = id, s.w.client(id), modelTTL
	}
}

// checkEnded reports whether a command was rejected because its session has ended, and if so checks that it may be.
func (s *testShard) checkEnded(c Command, r Result) bool {
	if r.Status == StatusSessionEnded {
		requireResult(s.w.t, c.NamesSession() && (s.closed[c.Session] != ReasonNone || c.Acquire.Seq == 0), c, r)
	}
	return r.Status == StatusSessionEnded
}

// checkRedirect reports whether the name is frozen or not owned, and if so checks the result's status.
func (s *testShard) checkRedirect(c Command, r Result) bool {
	if f := s.frozenAt(c.Name); f != nil {
		requireResult(s.w.t, r.Status == StatusFrozen && r.Shard == f.destination(), c, r)
		return true
	}
	if s.locks[c.Name] == nil {
		requireResult(s.w.t, r.Status == StatusMoved && r.Shard != s.id || r.Status == StatusNotOwner, c, r)
		return true
	}
	return false
}

// acquireIDFor returns a request ID for every fourth seq.
func acquireIDFor(seq uint64) AcquireID {
	if seq%4 != 0 {
		return AcquireID{Seq: seq}
	}
	var id AcquireID
	binary.BigEndian.PutUint64(id.RequestID[8:], seq)
	return id
}

func seqOf(id AcquireID) uint64 {
	if id.Seq != 0 {
		return id.Seq
	}
	return binary.BigEndian.Uint64(id.RequestID[8:])
}

// firstIncompleteSeq returns a valid deduplication watermark for a session and stops retrying the acquires
// below it.
func (w *world) firstIncompleteSeq(id SessionID) uint64 {
	done := w.seq
	for _, s := range w.shards {
		for _, p := range s.locks {
			for _, a := range p.queue {
				if a.session == id {
					done = min(done, a.seq)
				}
			}
		}
	}
	w.sent = slices.DeleteFunc(w.sent, func(a sentAcquire) bool {
		if a.session != id || seqOf(a.cmd.Acquire) >= done {
			return false
		}
		if w.ended[seqOf(a.cmd.Acquire)] {
			a.cmd.FirstIncompleteSeq = done // delayed duplicates carry the watermark
			w.done = append(w.done, a)
		}
		return true
	})
	return done
}

func (w *world) acquire() {
	id, name := w.sessions[w.rng.Intn(len(w.sessions))], w.names[w.rng.Intn(len(w.names))]
	w.seq++
	c := Command{Kind: KindAcquire, Acquire: acquireIDFor(w.seq), Name: name, Mode: Exclusive}
	if w.rng.Intn(4) == 0 {
		c.Mode = Shared
	}
	if slices.Contains(w.counted, name) {
		w.makeCounted(&c)
	}
	if w.rng.Intn(4) > 0 {
		c.Wait = int64(1+w.rng.Intn(40)) * 1e9
	}
	var options testOptions
	if w.rng.Intn(3) == 0 {
		options.lockDelay = int64(1+w.rng.Intn(5)) * 1e9
	}
	if w.seq%3 == 0 && c.Mode == Exclusive {
		options.minHold = int64(1+w.seq%8) * 1e9
	}
	if w.seq%2 == 0 {
		options.value = fmt.Sprint("value ", w.seq)
	}
	c.Options = options.encode()
	if w.seq%5 == 0 && c.Acquire.Seq != 0 {
		c.Poll = true
	}
	w.sent = append(w.sent, sentAcquire{id, c})
	w.sendAcquire(id, c)
}

// sendAcquire sends a new or retried acquire, usually to the name's owner.
func (w *world) sendAcquire(id SessionID, c Command) {
	s := w.owner(c.Name)
	if w.rng.Intn(8) == 0 {
		s = w.shards[w.rng.Intn(len(w.shards))]
	}
	s.setSender(&c, id)
	if c.NeedsStamp() {
		c.Setting = w.settings.stamp(w.rng, c.Name)
	}
	seq := seqOf(c.Acquire)
	if seq == w.seq && w.rng.Intn(5) == 0 {
		c.FirstIncompleteSeq = w.firstIncompleteSeq(id)
	}
	r := s.apply(c, func(r Result) {
		if s.checkRedirect(c, r) || s.checkEnded(c, r) {
			return
		}
		p, now := s.locks[c.Name], int64(s.time)
		if i := slices.IndexFunc(p.holds, func(a acquireModel) bool { return a.is(id, seq) }); i >= 0 {
			requireResult(w.t, r.State == AcquireGranted && r.Token == p.holds[i].token, c, r)
			return
		}
		if i := slices.IndexFunc(p.queue, func(a acquireModel) bool { return a.is(id, seq) }); i >= 0 {
			requireResult(w.t, r.State == AcquireWaiting && r.Position == i, c, r)
			return
		}
		if w.ended[seq] {
			requireResult(w.t, r.State == AcquireEnded || r.Status == StatusStaleSeq, c, r)
			return
		}
		p.grantWaiters(now) // a lock-delay without waiters ends without a command
		previous := p.mLimit
		if c.Mode == Counted {
			limit, ok := s.admitCounted(c, r)
			if !ok {
				return
			}
			previous, p.mLimit = p.mLimit, limit
		}
		deadline := now + c.Wait
		if c.Poll {
			deadline = never
		}
		p.queue = append(p.queue, acquireModel{
			session: id, seq: seq, mode: c.Mode, delay: decodeOptions(c.Options).lockDelay, deadline: deadline,
			minHold: decodeOptions(c.Options).minHold, options: c.Options, permits: c.Permits, passed: c.Limit,
		})
		p.grantWaiters(now)
		if n := len(p.holds); n > 0 && p.holds[n-1].is(id, seq) {
			requireResult(w.t, r.State == AcquireGranted, c, r)
			return
		}
		if c.Wait == 0 && !c.Poll {
			requireResult(w.t, r.State == AcquireEnded && r.Reason == ReasonBusy, c, r)
			p.queue, p.mLimit = p.queue[:len(p.queue)-1], previous
			w.ended[seq] = true
			return
		}
		requireResult(w.t, r.State == AcquireWaiting && r.Position == len(p.queue)-1, c, r)
	})
	if r.Status == StatusFrozen {
		w.count["frozen"]++
	}
}

// releaseOrCancel releases or cancels a random acquire, which the shard may not have received.
func (w *world) releaseOrCancel() {
	if len(w.sent) == 0 {
		return
	}
	a := w.sent[w.rng.Intn(len(w.sent))]
	s := w.owner(a.cmd.Name)
	seq := seqOf(a.cmd.Acquire)
	c := Command{Kind: KindCancel, Acquire: a.cmd.Acquire, Name: a.cmd.Name}
	s.setSender(&c, a.session)
	if w.rng.Intn(2) == 0 {
		c.Kind = KindRelease
	}
	s.apply(c, func(r Result) {
		if s.checkRedirect(c, r) || s.checkEnded(c, r) {
			return
		}
		p, now := s.locks[c.Name], int64(s.time)
		held := slices.ContainsFunc(p.holds, func(a2 acquireModel) bool { return a2.is(a.session, seq) })
		if c.Kind == KindRelease && !held {
			return
		}
		requireResult(w.t, r.Status == StatusOK, c, r)
		p.end(now, func(x *acquireModel) (int64, bool, bool) {
			if c.Kind == KindCancel && x.is(a.session, seq) {
				x.minHold = 0
			}
			return 0, false, x.is(a.session, seq)
		})
		w.ended[seq] = true
	})
}

// endRandomSession expires or revokes a session on one shard or closes it on all, and stops retrying its acquires.
func (w *world) endRandomSession() {
	k, s := w.rng.Intn(len(w.sessions)), w.shards[w.rng.Intn(len(w.shards))]
	id := w.sessions[k]
	if s.regs[id] == 0 {
		return
	}
	for _, list := range []*[]sentAcquire{&w.sent, &w.done} {
		*list = slices.DeleteFunc(*list, func(a sentAcquire) bool { return a.session == id })
	}
	switch n := w.rng.Intn(6); {
	case n == 0:
		s.apply(Command{Kind: KindClose, Registration: s.regs[id], Reason: ReasonRevoked}, func(Result) {
			s.closed[id] = ReasonRevoked
			s.endSession(id, ReasonRevoked)
		})
		return
	case n < 4:
		v, _ := s.rep[0].Get(s.regs[id])
		incoming, others := s.numAcquires(id)
		s.apply(Command{Kind: KindExpire, Registration: s.regs[id], Epoch: v.Epoch, Term: 1}, func(r Result) {
			requireResult(w.t, (r.Status == StatusNoEffect) == (incoming > 0 && others == 0), Command{}, r)
			if incoming > 0 {
				w.count[map[bool]string{false: "expiry refused", true: "spared by an expiry"}[others > 0]]++
			}
			if r.Status == StatusOK {
				s.endSession(id, ReasonExpired)
			}
		})
		return
	}
	w.closed[id] = true
	w.sessions = slices.Delete(w.sessions, k, k+1)
	w.addSession()
	w.closeAll()
}

// closeAll closes every remaining registration of the closed sessions, as a gateway would.
func (w *world) closeAll() {
	for _, s := range w.shards {
		for n := range w.numSessions {
			id := SessionID{n + 1}
			if s.regs[id] == 0 || !w.closed[id] {
				continue
			}
			c := Command{Kind: KindClose, Registration: s.regs[id]}
			s.apply(c, func(r Result) {
				requireResult(w.t, r.Status == StatusOK, c, r)
				s.closed[id] = ReasonClosed
				for name, p := range s.locks {
					f := s.frozenAt(name)
					if f != nil && !f.incoming && slices.ContainsFunc(append(slices.Clone(p.holds), p.queue...),
						func(a acquireModel) bool {
							return a.session == id && a.endedAt == 0
						}) {
						requireResult(w.t, slices.Contains(s.rep[0].FrozenTo(c.Registration), f.peer), c, r)
					}
				}
				s.endSession(id, ReasonClosed)
			})
		}
	}
}

func (w *world) step() {
	for _, s := range w.shards {
		if w.rng.Intn(3) == 0 {
			s.time += LeaderTime(w.rng.Int63n(1e9))
		}
	}
	if w.counted != nil && w.rng.Intn(5) == 0 {
		w.changeOrSweep()
	}
	switch n := w.rng.Intn(100); {
	case n < 30:
		w.acquire()
	case n < 40 && len(w.sent) > 0:
		a := w.sent[w.rng.Intn(len(w.sent))]
		w.sendAcquire(a.session, a.cmd)
	case n < 43 && len(w.done) > 0:
		a := w.done[w.rng.Intn(len(w.done))]
		w.sendAcquire(a.session, a.cmd)
	case n < 55:
		w.releaseOrCancel()
	case n < 60:
		w.endRandomSession()
	case n < 70:
		w.shards[w.rng.Intn(len(w.shards))].due()
	default:
		w.drive()
	}
	w.closeAll()
}

// due checks the due timer commands against the model and applies them.
func (s *testShard) due() {
	due := s.rep[0].Due(s.time, 1000)
	for name, p := range s.locks {
		for _, a := range p.queue {
			same := func(c Command) bool {
				return c.Kind == KindWaitTimeout && c.Name == name && seqOf(c.Acquire) == a.seq
			}
			if slices.ContainsFunc(due, same) != (a.deadline <= int64(s.time) && s.frozenAt(name) == nil) {
				s.w.t.Fatalf("shard %d: %s: %+v is due at the wrong time, now is %d", s.id, name, a, s.time)
			}
		}
	}
	for _, c := range due {
		s.apply(c, func(r Result) {
			p, now := s.locks[c.Name], int64(s.time)
			switch {
			case c.Kind == KindDropIdle:
				s.endSession(s.session(c.Registration), ReasonIdle)
			case c.Kind == KindEndLockDelay:
				requireResult(s.w.t, (r.Status == StatusOK) == (p.delay != 0) && p.delay <= now, c, r)
				p.delay = 0
				p.grantWaiters(now)
			case r.Status == StatusOK:
				id := s.session(c.Registration)
				p.end(now, func(a *acquireModel) (int64, bool, bool) { return 0, false, a.is(id, seqOf(c.Acquire)) })
				s.w.ended[seqOf(c.Acquire)] = true
			}
		})
	}
}

func (s *testShard) session(r Registration) SessionID {
	for id, n := range s.regs {
		if n == r {
			return id
		}
	}
	return SessionID{}
}

// TestEqualTokens checks that replicas agree when a session expires with equal tokens imported from different
// shards.
func TestEqualTokens(t *testing.T) {
	dst := &rig{t: t, m: New(Config{ID: 9})}
	do := func(r *rig, k Kind, h Migration) {
		h.Generation = r.m.Generation()
		if res := r.apply(Command{Kind: k, Migration: &h}); res[0].Status != StatusOK {
			t.Fatal(k, res[0].Status)
		}
	}
	for i, name := range []string{"x", "y", "z"} {
		src := &rig{t: t, m: New(Config{ID: ID(i + 1), Owns: []Selector{{Prefix: name, HashLast: maxHash}}})}
		src.apply(Command{
			Kind: KindAcquire, Registration: src.register(1), Acquire: AcquireID{Seq: uint64(i + 1)}, Name: name,
			Mode: Exclusive,
		})
		h := Migration{ID: uint64(i + 1), Span: 1, Peer: 9, Selector: src.m.Selectors()[0]}
		do(src, KindFreeze, h)
		do(dst, KindBeginMigration, Migration{ID: h.ID, Peer: src.m.ID()})
		x := src.m.Export(h.ID, 1)
		c, _ := x.Next(1000)
		x.Close()
		do(dst, KindImport, *c.Migration)
		do(dst, KindActivate, Migration{ID: h.ID, Span: 1, Peer: src.m.ID()})
	}
	ben := dst.register(2)
	for i, name := range []string{"z", "x", "y"} {
		dst.apply(Command{
			Kind: KindAcquire, Registration: ben, Acquire: AcquireID{Seq: uint64(i + 1)}, Name: name, Mode: Exclusive,
			Wait: 1e9,
		})
	}
	other := &rig{t: t, m: dst.m}
	other.reload(t)
	m := other.m
	v, _ := m.Lookup(SessionID{1, 1})
	for _, r := range []*rig{dst, other} {
		if res := r.apply(Command{Kind: KindExpire, Registration: v.Registration, Epoch: v.Epoch,
			Term: 1}); res[0].NumEnded != 3 {
			t.Fatal(res)
		}
	}
	if !reflect.DeepEqual(dst.out, other.out) || dst.m.Hash() != m.Hash() {
		t.Fatalf("replicas differ:\n%+v\n%+v", dst.out, other.out)
	}
}

// TestRandomMigrations runs random migrations and client commands against a reference model.
func TestRandomMigrations(t *testing.T) {
	runMigrations(t, newWorld, []string{
		"frozen", "imported", "purged", "unfrozen", "activated", "back", "late", "activated by a later migration",
		"expiry refused", "spared by an expiry", "revoked at the destination", "closed at the destination",
	})
}

// runMigrations runs the worlds of many seeds, which together must reach the given cases.
func runMigrations(t *testing.T, newWorld func(testing.TB, int64) *world, cases []string) {
	n := 60
	if testing.Short() {
		n = 20
	}
	total := map[string]int{}
	for i := range n {
		seed := int64(i + 1)
		if *seedFlag != 0 {
			seed = *seedFlag
		}
		if !t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			w := newWorld(t, seed)
			for range 400 {
				w.step()
			}
			w.finish()
			for k, v := range w.count {
				total[k] += v
			}
		}) || *seedFlag != 0 {
			t.Logf("to reproduce: go test ./shard -run %s -shard.seed=%d", t.Name(), seed)
			return
		}
	}
	t.Log(total)
	for _, label := range cases {
		if total[label] == 0 {
			t.Errorf("no seed covered case %q", label)
		}
	}
}
