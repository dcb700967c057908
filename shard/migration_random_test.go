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

// world is a set of shards that migrate names under a random client workload. Migration drivers crash, and
// commands may be delayed or duplicated.
type world struct {
	t          testing.TB
	rng        *rand.Rand
	sites      []*site
	names      []string
	last       map[string]Token // the last token granted for each name
	sessions   []SessionID
	born       byte
	seq        uint64
	sent       []asked // acquires that may be repeated
	done       []asked // below first_incomplete_seq, and still in the network
	over       map[uint64]bool
	closed     map[SessionID]bool
	migrations uint64
	slices     map[uint64]uint32
	late       []letter
	readings   map[reading]view
	count      map[string]int
}

type asked struct {
	session SessionID
	cmd     Command
}

type letter struct {
	to  *site
	cmd Command
}

// exportKey identifies an export of a span.
type reading struct {
	migration uint64
	slice     uint32
	read      uint64
}

type view struct {
	at    int64 // the source's time
	spots map[string]*spot
}

func newWorld(t testing.TB, seed int64) *world {
	w := &world{
		t: t, rng: rand.New(rand.NewSource(seed)), last: map[string]Token{}, over: map[uint64]bool{}, closed: map[SessionID]bool{},
		slices: map[uint64]uint32{}, readings: map[reading]view{}, count: map[string]int{},
	}
	for i := range 8 {
		w.names = append(w.names, fmt.Sprintf("%s%d", []string{"a/", "a/b/", "c"}[i%3], i))
	}
	for i := range 3 {
		// Equal floors make tokens collide across shards.
		cfg := Config{ID: ID(i + 1), Floor: uint64(1000 * (1 + i*w.rng.Intn(2))), Index: 10, Term: 1}
		s := &site{w: w, id: cfg.ID, time: LeaderTime(i * 50e9), spots: map[string]*spot{}, regs: map[SessionID]Registration{}, closed: map[SessionID]bool{}}
		if i == 0 {
			cfg.Owns = everything()
			for _, n := range w.names {
				s.spots[n] = &spot{}
			}
		}
		for range 2 {
			s.rep = append(s.rep, New(cfg))
		}
		s.rep[1].removals = removals{w.rng.Intn(2), 1, w.rng.Intn(2), 1}
		w.sites = append(w.sites, s)
	}
	for range 4 {
		w.join()
	}
	return w
}

func (w *world) join() {
	w.born++
	w.sessions = append(w.sessions, SessionID{w.born})
}

func (w *world) client(s SessionID) string { return fmt.Sprintf("client-%d", s[0]) }

func (w *world) owner(name string) *site {
	i := slices.IndexFunc(w.sites, func(s *site) bool { return s.spots[name] != nil && s.frozenAt(name) == nil })
	if i < 0 {
		i = slices.IndexFunc(w.sites, func(s *site) bool { return s.spots[name] != nil })
	}
	return w.sites[i]
}

// apply applies a command to both replicas, calls updateModel with the result, and checks that all three
// agree.
func (s *site) apply(c Command, foresee func(r Result)) Result {
	t := s.w.t
	b := Batch{Time: s.time, Commands: []Command{c}}
	data := b.AppendTo(nil)
	s.log = append(s.log, entry{1, data})
	var outs [2]Outcome
	for i, m := range s.rep {
		if err := m.Apply(m.Applied()+1, 1, data, &outs[i]); err != nil {
			t.Fatal(err)
		}
		if err := m.Check(); err != nil {
			t.Fatalf("shard %d, replica %d after %+v %+v: %v", s.id, i, c, c.Migration, err)
		}
	}
	if !reflect.DeepEqual(outs[0], outs[1]) {
		t.Fatalf("shard %d: replicas returned different results for %+v %+v\n%+v\n%+v", s.id, c, c.Migration, outs[0], outs[1])
	}
	if s.rep[0].Hash() != s.rep[1].Hash() {
		t.Fatalf("shard %d: replicas differ after %+v %+v", s.id, c, c.Migration)
	}
	r := outs[0].Results[0]
	foresee(r)
	for _, e := range outs[0].Events {
		switch e.Kind {
		case EventRegistered:
			s.regs[e.Session] = e.Registration
		case EventGranted:
			s.granted(e.Name, e.Session, number(e.Acquire), e.Token)
		}
	}
	s.w.oneOwner()
	s.compare()
	s.restart()
	return r
}

// restart replaces a replica by one that loads an older snapshot and replays the
// log since.
func (s *site) restart() {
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
	var out Outcome
	for _, e := range s.log[s.open.Index()-10:] {
		if err := m.Apply(m.Applied()+1, e.term, e.data, &out); err != nil {
			w.t.Fatal(err)
		}
	}
	i := w.rng.Intn(2)
	if m.Hash() != s.rep[i].Hash() {
		w.t.Fatal("hash mismatch in a restarted replica")
	}
	m.removals = s.rep[i].removals
	s.rep[i] = m
	s.open.Close()
	s.open = nil
}

// register makes sure that the session is registered at the shard, unless it has
// ended there.
func (s *site) register(id SessionID) bool {
	if s.regs[id] != 0 {
		return true
	}
	c := Command{Kind: KindRegister, Session: id, Client: s.w.client(id), TTL: 1e10, StreamGen: 1}
	r := s.apply(c, func(Result) {})
	if r.Status == StatusOK {
		s.regs[id] = r.Registration
	}
	return r.Status == StatusOK
}

// checkRedirect reports whether the name is frozen or not owned, and if so checks the result's status.
func (s *site) away(c Command, r Result) bool {
	if f := s.frozenAt(c.Name); f != nil {
		mustBe(s.w.t, r.Status == StatusFrozen && r.Shard == f.to, c, r)
		return true
	}
	if s.spots[c.Name] == nil {
		mustBe(s.w.t, r.Status == StatusMoved && r.Shard != s.id || r.Status == StatusNotOwner, c, r)
		return true
	}
	return false
}

// acquireIDFor returns a request ID for every fourth seq, to cover unary acquires.
func identity(seq uint64) AcquireID {
	if seq%4 != 0 {
		return AcquireID{Seq: seq}
	}
	var id AcquireID
	binary.BigEndian.PutUint64(id.RequestID[8:], seq)
	return id
}

func number(id AcquireID) uint64 {
	if id.Seq != 0 {
		return id.Seq
	}
	return binary.BigEndian.Uint64(id.RequestID[8:])
}

// firstIncompleteSeq returns a valid deduplication watermark for a session and stops retrying the acquires
// below it.
func (w *world) firstIncompleteSeq(id SessionID) uint64 {
	done := w.seq
	for _, s := range w.sites {
		for _, p := range s.spots {
			for _, a := range p.queue {
				if a.session == id {
					done = min(done, a.seq)
				}
			}
		}
	}
	w.sent = slices.DeleteFunc(w.sent, func(a asked) bool {
		if a.session != id || number(a.cmd.Acquire) >= done {
			return false
		}
		if w.over[number(a.cmd.Acquire)] {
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
	c := Command{Kind: KindAcquire, Acquire: identity(w.seq), Name: name, Mode: Exclusive, StreamGen: 1}
	if w.rng.Intn(4) == 0 {
		c.Mode = Shared
	}
	if w.rng.Intn(4) > 0 {
		c.Wait = int64(1+w.rng.Intn(40)) * 1e9
	}
	if w.rng.Intn(3) == 0 {
		c.LockDelay = int64(1+w.rng.Intn(5)) * 1e9
	}
	w.sent = append(w.sent, asked{id, c})
	w.ask(id, c)
}

// sendAcquire sends a new or retried acquire, usually to the name's owner.
func (w *world) ask(id SessionID, c Command) {
	s := w.owner(c.Name)
	if w.rng.Intn(8) == 0 {
		s = w.sites[w.rng.Intn(len(w.sites))]
	}
	if !s.register(id) {
		return
	}
	c.Registration = s.regs[id]
	seq := number(c.Acquire)
	if seq == w.seq && w.rng.Intn(5) == 0 {
		c.FirstIncompleteSeq = w.firstIncompleteSeq(id)
	}
	r := s.apply(c, func(r Result) {
		if s.away(c, r) {
			return
		}
		p, now := s.spots[c.Name], int64(s.time)
		if i := slices.IndexFunc(p.holds, func(a want) bool { return a.is(id, seq) }); i >= 0 {
			mustBe(w.t, r.State == AcquireGranted && r.Token == p.holds[i].token, c, r)
			return
		}
		if i := slices.IndexFunc(p.queue, func(a want) bool { return a.is(id, seq) }); i >= 0 {
			mustBe(w.t, r.State == AcquireWaiting && r.Position == i, c, r)
			return
		}
		if w.over[seq] {
			mustBe(w.t, r.State == AcquireEnded || r.Status == StatusStale, c, r)
			return
		}
		p.pass(now) // a lock-delay without waiters ends without a command
		p.queue = append(p.queue, want{session: id, seq: seq, mode: c.Mode, delay: c.LockDelay, limit: now + c.Wait})
		p.pass(now)
		if n := len(p.holds); n > 0 && p.holds[n-1].is(id, seq) {
			mustBe(w.t, r.State == AcquireGranted, c, r)
			s.granted(c.Name, id, seq, r.Token)
			return
		}
		if c.Wait == 0 {
			mustBe(w.t, r.State == AcquireEnded && r.Reason == ReasonBusy, c, r)
			p.queue = p.queue[:len(p.queue)-1]
			w.over[seq] = true
			return
		}
		mustBe(w.t, r.State == AcquireWaiting && r.Position == len(p.queue)-1, c, r)
	})
	if r.Status == StatusFrozen {
		w.count["frozen"]++
	}
}

// releaseOrCancel releases or cancels a random acquire, which the shard may not have received.
func (w *world) giveUp() {
	if len(w.sent) == 0 {
		return
	}
	a := w.sent[w.rng.Intn(len(w.sent))]
	s := w.owner(a.cmd.Name)
	if !s.register(a.session) {
		return
	}
	seq := number(a.cmd.Acquire)
	c := Command{Kind: KindCancel, Registration: s.regs[a.session], Acquire: a.cmd.Acquire, Name: a.cmd.Name, StreamGen: 1}
	if w.rng.Intn(2) == 0 {
		c.Kind = KindRelease
	}
	s.apply(c, func(r Result) {
		if s.away(c, r) {
			return
		}
		p, now := s.spots[c.Name], int64(s.time)
		held := slices.ContainsFunc(p.holds, func(a2 want) bool { return a2.is(a.session, seq) })
		if c.Kind == KindRelease && !held {
			return
		}
		mustBe(w.t, r.Status == StatusOK, c, r)
		p.end(now, func(x *want) (int64, bool, bool) { return 0, false, x.is(a.session, seq) })
		w.over[seq] = true
	})
}

// endRandomSession expires a session on one shard or closes it on all, and stops retrying its acquires.
func (w *world) die() {
	k, s := w.rng.Intn(len(w.sessions)), w.sites[w.rng.Intn(len(w.sites))]
	id := w.sessions[k]
	if s.regs[id] == 0 {
		return
	}
	for _, list := range []*[]asked{&w.sent, &w.done} {
		*list = slices.DeleteFunc(*list, func(a asked) bool { return a.session == id })
	}
	if w.rng.Intn(3) > 0 {
		v, _ := s.rep[0].Get(s.regs[id])
		s.apply(Command{Kind: KindExpire, Registration: s.regs[id], Epoch: v.Epoch, Term: 1}, func(r Result) {
			mustBe(w.t, r.Status == StatusOK, Command{}, r)
			s.endSession(id, true)
		})
		return
	}
	w.closed[id] = true
	w.sessions = slices.Delete(w.sessions, k, k+1)
	w.join()
	w.closeAll()
}

// closeAll closes every remaining registration of the closed sessions, as a gateway would.
func (w *world) closeAll() {
	for _, s := range w.sites {
		for n := range w.born {
			id := SessionID{n + 1}
			if s.regs[id] == 0 || !w.closed[id] {
				continue
			}
			c := Command{Kind: KindClose, Registration: s.regs[id], StreamGen: 1}
			s.apply(c, func(r Result) {
				mustBe(w.t, r.Status == StatusOK, c, r)
				s.closed[id] = true
				for name, p := range s.spots {
					f := s.frozenAt(name)
					if f != nil && slices.ContainsFunc(append(slices.Clone(p.holds), p.queue...), func(a want) bool { return a.session == id && a.marked == 0 }) {
						mustBe(w.t, slices.Contains(r.Elsewhere, f.to), c, r)
					}
				}
				s.endSession(id, false)
			})
		}
	}
}

func (w *world) step() {
	for _, s := range w.sites {
		if w.rng.Intn(3) == 0 {
			s.time += LeaderTime(w.rng.Int63n(1e9))
		}
	}
	switch n := w.rng.Intn(100); {
	case n < 30:
		w.acquire()
	case n < 40 && len(w.sent) > 0:
		a := w.sent[w.rng.Intn(len(w.sent))]
		w.ask(a.session, a.cmd)
	case n < 43 && len(w.done) > 0:
		a := w.done[w.rng.Intn(len(w.done))]
		w.ask(a.session, a.cmd)
	case n < 55:
		w.giveUp()
	case n < 60:
		w.die()
	case n < 70:
		w.sites[w.rng.Intn(len(w.sites))].due()
	default:
		w.drive()
	}
	w.closeAll()
}

// due checks the due timer commands against the model and applies them.
func (s *site) due() {
	due := s.rep[0].Due(s.time, 1000)
	for name, p := range s.spots {
		for _, a := range p.queue {
			same := func(c Command) bool { return c.Kind == KindWaitOver && c.Name == name && number(c.Acquire) == a.seq }
			if slices.ContainsFunc(due, same) != (a.limit <= int64(s.time) && s.frozenAt(name) == nil) {
				s.w.t.Fatalf("shard %d: %s: %+v is due at the wrong time, now is %d", s.id, name, a, s.time)
			}
		}
	}
	for _, c := range due {
		s.apply(c, func(r Result) {
			p, now := s.spots[c.Name], int64(s.time)
			switch {
			case c.Kind == KindLeave:
				s.endSession(s.session(c.Registration), false)
			case c.Kind == KindWake:
				mustBe(s.w.t, (r.Status == StatusOK) == (p.delay != 0) && p.delay <= now, c, r)
				p.delay = 0
				p.pass(now)
			case r.Status == StatusOK:
				id := s.session(c.Registration)
				p.end(now, func(a *want) (int64, bool, bool) { return 0, false, a.is(id, number(c.Acquire)) })
				s.w.over[number(c.Acquire)] = true
			}
		})
	}
}

func (s *site) session(r Registration) SessionID {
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
		src := &rig{t: t, m: New(Config{ID: ID(i + 1), Owns: []Selector{{Prefix: name, HashLast: top}}})}
		src.apply(Command{Kind: KindAcquire, Registration: src.register(1), Acquire: AcquireID{Seq: uint64(i + 1)}, Name: name, Mode: Exclusive})
		h := Migration{ID: uint64(i + 1), Slice: 1, Peer: 9, Selector: src.m.Selectors()[0]}
		do(src, KindFreeze, h)
		do(dst, KindBegin, Migration{ID: h.ID, Peer: src.m.ID()})
		x := src.m.Export(h.ID, 1)
		c, _ := x.Next(1000)
		x.Close()
		do(dst, KindImport, *c.Migration)
	}
	ben := dst.register(2)
	for i, name := range []string{"z", "x", "y"} {
		dst.apply(Command{Kind: KindAcquire, Registration: ben, Acquire: AcquireID{Seq: uint64(i + 1)}, Name: name, Mode: Exclusive, Wait: 1e9})
	}
	other := &rig{t: t, m: dst.m}
	other.reload(t)
	m := other.m
	v, _ := m.Lookup(SessionID{1, 1})
	for _, r := range []*rig{dst, other} {
		if res := r.apply(Command{Kind: KindExpire, Registration: v.Registration, Epoch: v.Epoch, Term: 1}); res[0].Ended != 3 {
			t.Fatal(res)
		}
	}
	if !reflect.DeepEqual(dst.out, other.out) || dst.m.Hash() != m.Hash() {
		t.Fatalf("replicas differ:\n%+v\n%+v", dst.out, other.out)
	}
}

// TestRandomMigrations runs random migrations and client commands against a reference model.
func TestMoves(t *testing.T) {
	n := 60
	if testing.Short() {
		n = 20
	}
	total := map[string]int{}
	seeds := []int64{3645} // seeds that have failed
	for i := range n {
		seeds = append(seeds, int64(i+1))
	}
	for _, seed := range seeds {
		if *seedFlag != 0 {
			seed = *seedFlag
		}
		if !t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			w := newWorld(t, seed)
			for range 400 {
				w.step()
			}
			w.settle()
			for k, v := range w.count {
				total[k] += v
			}
		}) || *seedFlag != 0 {
			t.Logf("to reproduce: go test ./shard -run TestRandomMigrations -shard.seed=%d", seed)
			return
		}
	}
	t.Log(total)
	for _, what := range []string{"frozen", "imported", "purged", "unfrozen", "back", "late"} {
		if total[what] == 0 {
			t.Errorf("no seed covered case %q", what)
		}
	}
}
