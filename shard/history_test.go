package shard

import (
	"bytes"
	"cmp"
	"flag"
	"fmt"
	"math/rand"
	"reflect"
	"slices"
	"strings"
	"testing"
)

var seedFlag = flag.Int64("shard.seed", 0, "run the random histories with this seed only")

func everything() []Selector { return []Selector{{HashLast: 1<<64 - 1}} }

// history drives a machine, its replicas and the model with one random stream
// of commands.
type history struct {
	t      testing.TB
	rng    *rand.Rand
	cfg    Config
	model  *model
	rep    []*Machine
	term   uint64
	time   LeaderTime
	names  []string
	regs   []Registration
	old    []Command // commands to replay as duplicates
	tokens []Token
	open   []*Snapshot
	hashes []uint64
	seq    uint64
	log    []entry // since cfg.Index
	// reserves is set if a third of the commands concern reservations.
	reserves bool
	// settings is nil in a history without limits. They change only after the index firstChange.
	settings    testSettings
	firstChange uint64
}

type entry struct {
	term uint64
	data []byte
}

func newHistory(t testing.TB, seed int64) *history {
	rng := rand.New(rand.NewSource(seed))
	l := DefaultLimits()
	if rng.Intn(2) == 0 {
		l = Limits{
			Registrations: 4, WaitersPerName: 3, WaitsPerRegistration: 4, HoldsPerRegistration: 6,
			ContendedPerRegistration: 5, ResultsPerRegistration: 4, LossesPerRegistration: 2, Tombstones: 3,
			Holds: 12, Waits: 5, ValueBytes: 12, ValueBytesPerRegistration: 8,
		}
		l.ResultsPerRegistration -= uint32(rng.Intn(3))
		l.setDefaults()
	}
	h := &history{
		t: t, rng: rng, term: 5, reserves: seed%3 == 0,
		cfg: Config{
			ID: 7, Floor: 1000, Index: 10, Term: 5, Limits: l, Owns: []Selector{
				{Excluded: []string{"not/"}, HashLast: 1<<64 - 1},
			},
		},
	}
	h.model = newModel(h.cfg)
	for range 3 {
		h.rep = append(h.rep, New(h.cfg))
	}
	// Replicas must agree despite different GC budgets (invariant 9).
	h.rep[1].gcBudget = gcBudget{}
	h.rep[2].gcBudget = gcBudget{1, 1, 1, 1}
	for i := range 1 + rng.Intn(6) {
		h.names = append(h.names, fmt.Sprintf("n%d", i))
	}
	h.names = append(h.names, "not/ours")
	return h
}

func pick[T any](h *history, s []T) (zero T) {
	if len(s) == 0 {
		return zero
	}
	return s[h.rng.Intn(len(s))]
}

func (h *history) id() AcquireID {
	if h.rng.Intn(4) == 0 {
		return AcquireID{RequestID: [16]byte{byte(1 + h.rng.Intn(20))}}
	}
	if h.rng.Intn(3) > 0 {
		h.seq++
		return AcquireID{Seq: h.seq}
	}
	return AcquireID{Seq: 1 + uint64(h.rng.Int63n(int64(h.seq+1)))}
}

const numSessions = 7

// session returns the ID of session n. The last one has an owner, unless tombstones can be evicted, because the model
// does not evict by owner.
func (h *history) session(n int) SessionID {
	if h.cfg.Limits.Tombstones < numSessions {
		return SessionID{byte(n)}
	}
	return NewSessionID(Owner(n/numSessions), uint64(n), 0)
}

// command returns a duplicate or a new command. About half of those from clients name their session.
func (h *history) command() Command {
	r := h.rng
	if r.Intn(8) == 0 && len(h.old) > 0 {
		return pick(h, h.old)
	}
	c := h.commandOfRegistration()
	if !slices.Contains([]Kind{KindAcquire, KindConfirm, KindCancel, KindRelease, KindClose}, c.Kind) ||
		c.Registration == 0 && c.Kind == KindRelease {
		return c
	}
	v, live := h.rep[0].Get(c.Registration)
	if c.Registration == 0 || !live && r.Intn(3) > 0 {
		v.Session = h.session(1 + r.Intn(numSessions))
	}
	c.Poll = c.Kind == KindAcquire && (c.Poll || r.Intn(3) == 0) && !c.Options.IsClaim()
	if v.Session[0] != 0 && (!live || r.Intn(2) == 0) {
		c.Registration, c.Session, c.Client, c.TTL = 0, v.Session, fmt.Sprintf("c%d", r.Intn(9)), 1e10
	}
	return c
}

func (h *history) commandOfRegistration() Command {
	r := h.rng
	reg := pick(h, h.regs)
	if r.Intn(3) > 0 && len(h.regs) > 5 {
		reg = pick(h, h.regs[len(h.regs)-5:])
	}
	act := Command{Registration: reg}
	if r.Intn(10) == 0 && h.seq > 4 {
		act.FirstIncompleteSeq = h.seq - uint64(r.Intn(4))
	}
	c := act
	c.Name = pick(h, h.names)
	n := r.Intn(100)
	if n < 8 || reg == 0 { // an acquire of a random session
		c.Registration, n = 0, 0
	}
	switch {
	case h.reserves && r.Intn(3) == 0:
		return h.reservationCommand(c)
	case n < 51:
		c.Kind, c.Acquire, c.Mode = KindAcquire, h.id(), Mode(1+r.Intn(3))
		if r.Intn(3) > 0 { // favour one mode per name, so that queues form
			c.Mode = Mode(1 + len(c.Name+fmt.Sprint(c.Name[1]))%3)
		}
		if c.Mode == Counted {
			c.Limit = 3
			if r.Intn(10) == 0 {
				c.Limit = 4
			}
			c.Permits = 1 + uint32(r.Intn(3))
		}
		if r.Intn(3) > 0 {
			c.Wait = int64(1+r.Intn(60)) * 1e9
		}
		var options testOptions
		if r.Intn(4) == 0 {
			options.lockDelay = int64(1+r.Intn(20)) * 1e9
		}
		if c.Mode == Exclusive && r.Intn(3) == 0 {
			options.minHold = int64(1+r.Intn(30)) * 1e9
		}
		c.Provisional = r.Intn(3) == 0
		if r.Intn(3) == 0 {
			options.value = fmt.Sprint(r.Intn(100_000))
		}
		c.Options = options.encode()
		if r.Intn(5) == 0 && len(h.old) > 0 { // reuse an acquire ID with different parameters
			if o := pick(h, h.old); o.Kind == KindAcquire && decodeOptions(o.Options).key == 0 {
				o.Registration = c.Registration
				o.Session, o.Client, o.TTL = SessionID{}, "", 0
				options = decodeOptions(o.Options)
				switch r.Intn(6) {
				case 4:
					options.value += "x"
				case 5:
					options.minHold = 0
				case 0:
					o.Wait += 1e9
				case 1:
					options.lockDelay += 1e9
				case 2:
					if o.Mode == Counted {
						o.Permits = 1 + o.Permits%cmp.Or(o.Limit, 3)
					}
				}
				o.Options = options.encode()
				return o
			}
		}
	case n < 55:
		return h.setMinHold(c.Name)
	case n < 57:
		return Command{Kind: KindSetLimit, Name: c.Name, Limit: 1 + uint32(r.Intn(6))}
	case n < 62:
		c.Kind, c.Acquire = KindCancel, h.id()
	case n < 80:
		c.Kind, c.Token = KindRelease, pick(h, h.tokens)
		if holds, _ := listAcquires(h.rep[0], reg); len(holds) > 0 && r.Intn(4) > 0 {
			x := pick(h, holds)
			c.Name, c.Token, c.Acquire = x.name, x.token, x.id
		} else if reg != 0 && r.Intn(2) == 0 {
			c.Acquire = h.id()
		}
		switch r.Intn(6) {
		case 0, 1:
			c = Command{Kind: KindRelease, Name: c.Name, Token: c.Token}
		case 2:
			c.Acquire = AcquireID{} // release by session and token
		case 3:
			if c.Acquire != (AcquireID{}) {
				c.Kind = KindConfirm
			}
		}
	case n < 86:
		v, _ := h.rep[0].Get(reg)
		c = Command{Kind: KindExpire, Registration: reg, Epoch: v.Epoch, Term: h.term}
		if r.Intn(4) == 0 {
			c.Epoch--
		}
		if r.Intn(4) == 0 {
			c.Term--
		}
	case n < 89:
		act.Kind = KindClose
		act.Reason = Reason(r.Intn(6))
		act.Actor, act.Comment = "op", fmt.Sprint("reason ", r.Intn(9))
		return act
	case n < 90:
		return Command{Kind: KindDropIdle, Registration: reg}
	case n < 93:
		return Command{Kind: KindEndLockDelay, Name: c.Name, Token: pick(h, h.tokens)}
	case n < 95:
		c = Command{Kind: KindForceRelease, Name: c.Name, Actor: "op", Comment: "test"}
		if r.Intn(2) == 0 {
			c.Token = pick(h, h.tokens)
		}
	case n < 96 && h.rep[0].Applied()%4 == 0:
		return Command{Kind: KindRaiseToken, Token: h.rep[0].NextToken() - 1 + Token(h.rep[0].Applied()%5)}
	case n < 96:
		v, _ := h.rep[0].Get(reg)
		choices := []Checkpoint{{reg, v.Epoch, h.time + 1}, {reg, v.Epoch + 1, 7}, {reg, 0, 0}}
		return Command{Kind: KindCheckpoint, Checkpoints: choices[:1+h.rep[0].Applied()%3]}
	default:
		if due := h.rep[0].Due(h.time, 3); len(due) > 0 {
			return pick(h, due)
		}
		c = Command{Kind: KindWaitTimeout, Registration: reg, Acquire: h.id(), Name: c.Name}
	}
	return c
}

func (h *history) step() {
	r := h.rng
	switch r.Intn(20) {
	case 0:
		h.time += LeaderTime(r.Int63n(300e9))
	case 1:
		h.time += LeaderTime(r.Int63n(15e9))
	case 2:
		h.time += 1e9
	}
	b := Batch{Time: h.time, WallMS: int64(r.Intn(1000))}
	if r.Intn(15) == 0 {
		b.Time -= 1e9 // a clock that lags behind the log
		b.Time = max(b.Time, 0)
	}
	if r.Intn(30) == 0 {
		h.term++
	}
	if r.Intn(4) == 0 {
		b.Commands = h.rep[0].Due(h.time, 1+r.Intn(4))
	}
	for range 1 + r.Intn(3) {
		c := h.command()
		if h.settings != nil {
			c = h.withLimits(c, slices.ContainsFunc(h.old, func(o Command) bool { return o.Acquire == c.Acquire }))
		}
		b.Commands = append(b.Commands, c)
		if r.Intn(2) == 0 {
			h.old = append(h.old, c)
		}
		if r.Intn(10) == 0 {
			b.Commands = append(b.Commands, c)
		}
	}
	if len(h.old) > 30 {
		h.old = h.old[10:]
	}
	h.apply(b)
	h.maybeRestart()
}

func (h *history) apply(b Batch) {
	t := h.t
	data := b.AppendTo(nil)
	h.log = append(h.log, entry{h.term, data})
	h.model.apply(h.term, b)
	for i, m := range h.rep {
		if i == 0 && m.Applied() > 5 { // Check verifies the counts, and the other replicas that they affect no result
			m.TrackPrefixes([][]string{{"", "a"}, {"n"}}[m.Applied()/50%2])
		}
		var out ApplyResult
		if err := m.Apply(m.Applied()+1, h.term, data, &out); err != nil {
			t.Fatal(err)
		}
		if err := m.Check(); err != nil {
			t.Fatalf("replica %d after %s: %v", i, show(b), err)
		}
		for j := range out.Results {
			if got, want := out.Results[j], h.model.results[j]; !reflect.DeepEqual(got, want) {
				t.Fatalf("replica %d, command %d of %s:\n got %+v\nwant %+v", i, j, show(b), got, want)
			}
			if tok := out.Results[j].Token; tok != 0 && i == 0 {
				h.tokens = append(h.tokens, tok)
			}
			if reg := out.Results[j].Registration; reg != 0 && !slices.Contains(h.regs, reg) {
				h.regs = append(h.regs, reg)
			}
		}
		if len(out.Events) != len(h.model.events) {
			t.Fatalf("replica %d, %s:\n got %+v\nwant %+v", i, show(b), out.Events, h.model.events)
		}
		for j := range out.Events {
			if !reflect.DeepEqual(out.Events[j], h.model.events[j]) {
				t.Fatalf("replica %d, event %d of %s:\n got %+v\nwant %+v",
					i, j, show(b), out.Events[j], h.model.events[j])
			}
		}
		if m.Hash() != h.rep[0].Hash() {
			t.Fatalf("replica %d: hash differs after %s", i, show(b))
		}
	}
	if len(h.tokens) > 20 {
		h.tokens = h.tokens[10:]
	}
	h.compareReads()
}

func (h *history) compareReads() {
	t, m := h.t, h.rep[h.rng.Intn(len(h.rep))]
	mo := h.model
	var inUse []string
	for _, n := range h.names {
		got := m.Describe(n)
		want := LockView{Name: n, Holders: mo.holdersWithValues(n, 1000)}
		if l := mo.locks[n]; l != nil {
			want.Mode, want.Limit, want.Waiters = l.mode(), l.limit, len(l.queue)
			want.Permits, want.OverriddenLimit = l.permits(), l.overriddenLimit()
			want.Delayed = max(0, l.delayUntil-mo.time)
			if r := mo.reservation(l); r != nil {
				want.Reservation = mo.reservationView(r)
			} else if want.Delayed > 0 && l.inMinHold() {
				want.MinHoldToken, want.MinHoldOwner = l.delayToken, l.delayedBy.reg.view.Session.Owner()
			}
			if k := len(l.holds); k > 0 {
				want.Version = HoldersVersion{l.holds[k-1].token, uint32(k)}
			}
			for _, a := range l.queue {
				want.Queue = append(want.Queue, WaiterView{
					Client: a.reg.view.Client, Session: a.reg.view.Session, Mode: a.mode, Permits: a.permits,
					Waiting: mo.time - a.at,
				})
			}
			inUse = append(inUse, n)
			for _, a := range l.holds {
				if !m.CheckToken(n, a.token) {
					t.Fatalf("%s: token %d is not current", n, a.token)
				}
			}
		}
		if !reflect.DeepEqual(got, want) {
			t.Fatalf("describe\n got %+v\nwant %+v", got, want)
		}
	}
	h.compareCounted(m)
	var listed []string
	for after, more := "", true; more; {
		var page []LockView
		page, more = m.List("n", after, 2)
		for _, l := range page {
			listed = append(listed, l.Name)
			after = l.Name
		}
	}
	if !slices.Equal(listed, inUse) {
		t.Fatalf("list: got %v, want %v", listed, inUse)
	}
	for i := range numSessions + 1 {
		s := h.session(i)
		got, ok := m.Ended(s)
		e := mo.ended(s)
		if ok != (e != nil) {
			t.Fatalf("session %d: has tombstone = %v, want %v", i, ok, e != nil)
		}
		if ok && !reflect.DeepEqual(got, e.EndedView) {
			t.Fatalf("end\n got %+v\nwant %+v", got, *e)
		}
	}
	n := 0
	m.Registrations(func(v RegistrationView) bool {
		n++
		r := mo.regs[v.Registration]
		if r == nil {
			t.Fatalf("registration %d is live, want ended", v.Registration)
		}
		if got := m.CheckpointOf(v.Registration); got != r.checkpoint {
			t.Fatalf("registration %d has the checkpoint %d, want %d", v.Registration, got, r.checkpoint)
		}
		w := r.view
		w.Holds, w.Waits = int(r.count(AcquireGranted, nil)), int(r.count(AcquireWaiting, nil))
		for _, a := range r.acqs {
			if a.state != AcquireEnded {
				w.Checksum += a.id.Seq
			}
		}
		if v != w {
			t.Fatalf("registration\n got %+v\nwant %+v", v, w)
		}
		holds, waits := listAcquires(m, v.Registration)
		if len(holds) != w.Holds || len(waits) != w.Waits {
			t.Fatalf("registration %d: the lists differ from the model", v.Registration)
		}
		for i, x := range waits {
			if r.order[i].id != x.id || r.order[i].name != x.name {
				t.Fatalf("waits of %d are out of order", v.Registration)
			}
		}
		h.compareTagReads(m, r, h.cfg.Floor+uint64(h.rng.Intn(5)))
		return true
	})
	if n != len(mo.regs) {
		t.Fatalf("%d registrations, want %d", n, len(mo.regs))
	}
}

// compareTagReads checks the queries that renew a tag with the given epoch.
func (h *history) compareTagReads(m *Machine, r *mReg, epoch uint64) {
	var want []uint64
	var recorded []lossRec
	for i, l := range r.losses {
		if l.epoch > epoch {
			want = append(want, l.seq)
		}
		if len(r.losses)-i <= int(h.cfg.Limits.LossesPerRegistration) {
			recorded = append(recorded, l.lossRec)
		}
	}
	if got := m.regs.At(m.regByNumber[r.view.Registration]).losses; !slices.Equal(got, recorded) {
		h.t.Fatalf("losses\n got %+v\nwant %+v", got, recorded)
	}
	slices.Sort(want)
	want = slices.Compact(want)
	got, ok := m.AffectedSince(r.view.Registration, epoch, 1000)
	if ok && (epoch > r.view.Epoch || slices.Contains(want, 0) || !slices.Equal(got, want)) {
		h.t.Fatalf("affected from epoch %d to %d: got %v, want %v", epoch, r.view.Epoch, got, want)
	}
	if len(got) > 0 {
		h.model.covered["affected seqs"]++
	}
	bound, sum := h.seq-min(h.seq, uint64(h.rng.Intn(10))), uint64(0)
	for _, a := range r.acqs {
		if a.state != AcquireEnded && a.id.Seq < bound {
			sum += a.id.Seq
		}
	}
	if got := m.ChecksumBelow(r.view.Registration, bound); got != sum {
		h.t.Fatalf("checksum below %d: got %d, want %d", bound, got, sum)
	}
}

// maybeRestart randomly takes snapshots, checks that they stay unchanged, and restarts a replica from one.
func (h *history) maybeRestart() {
	if h.rng.Intn(10) == 0 {
		i := h.rng.Intn(len(h.rep))
		s := h.rep[i].Snapshot()
		h.open = append(h.open, s)
		h.hashes = append(h.hashes, h.rep[i].Hash())
	}
	if len(h.open) == 0 || h.rng.Intn(5) > 0 {
		return
	}
	k := h.rng.Intn(len(h.open))
	s := h.open[k]
	if s.Hash() != h.hashes[k] {
		h.t.Fatal("an open snapshot changed")
	}
	var buf bytes.Buffer
	if _, err := s.WriteTo(&buf); err != nil {
		h.t.Fatal(err)
	}
	m, err := Restore(bytes.NewReader(buf.Bytes()))
	if err != nil {
		h.t.Fatal(err)
	}
	if err := m.Check(); err != nil {
		h.t.Fatalf("restored: %v", err)
	}
	if m.Hash() != h.hashes[k] {
		h.t.Fatal("hash mismatch in a restored snapshot")
	}
	for _, name := range h.names {
		v := m.Describe(name)
		h.model.cover("restore of a paused lock", v.Mode == Counted && v.Limit == 0 && len(v.Holders) == 0)
	}
	// Replay the log tail and replace a replica.
	i := h.rng.Intn(len(h.rep))
	m.gcBudget = h.rep[i].gcBudget
	var out ApplyResult
	for _, e := range h.log[s.Index()-h.cfg.Index:] {
		if err := m.Apply(m.Applied()+1, e.term, e.data, &out); err != nil {
			h.t.Fatal(err)
		}
	}
	if m.Hash() != h.rep[i].Hash() {
		h.t.Fatal("hash mismatch in a restarted replica")
	}
	h.rep[i] = m
	s.Close()
	h.open = slices.Delete(h.open, k, k+1)
	h.hashes = slices.Delete(h.hashes, k, k+1)
}

func show(b Batch) string {
	var s strings.Builder
	fmt.Fprintf(&s, "batch at %d:", b.Time)
	for _, c := range b.Commands {
		fmt.Fprintf(&s, "\n  %+v", c)
	}
	return s.String()
}

// TestHistories compares random histories against the model, on three replicas with different GC budgets and
// random restarts.
func TestHistories(t *testing.T) {
	runHistories(t, newHistory, []string{
		"numbered poll", "uncollected grant", "evicted seq", "evicted request ID", "live below the watermark",
		"old seq after an expiry", "release without a registration", "affected seqs", "confirmation",
		"minimum hold of another owner", "old change of a minimum hold", "changed minimum hold of an ended hold",
		"claim of another owner", "busy claim", "claim past waiters", "claim cancelled", "claim expired",
		"claim forced", "ended reservation", "extension", "extension after the end",
		"counted acquire of a reserved lock", "claim of an elapsed reservation with waiters",
		"repeated take-over", "take-over past waiters", "take-over from a holder",
	})
}

// runHistories runs the histories of many seeds, which together must reach the given cases.
func runHistories(t *testing.T, newHistory func(testing.TB, int64) *history, cases []string) {
	n, steps := 60, 400
	if testing.Short() {
		n = 10
	}
	covered := map[string]int{}
	for i := range n {
		seed := int64(i + 1)
		if *seedFlag != 0 {
			seed = *seedFlag
		}
		if !t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			h := newHistory(t, seed)
			for range steps {
				h.step()
			}
			for label, n := range h.model.covered {
				covered[label] += n
			}
		}) || *seedFlag != 0 {
			t.Logf("to reproduce: go test ./shard -run %s -shard.seed=%d", t.Name(), seed)
			return
		}
	}
	t.Log(covered)
	if testing.Short() {
		return // too few seeds for the rare cases
	}
	for _, label := range cases {
		if covered[label] == 0 {
			t.Errorf("no seed covered case %q", label)
		}
	}
}

// FuzzHistory fuzzes the seed and length of the model tests in TestHistories and TestLimitHistories.
func FuzzHistory(f *testing.F) {
	f.Add(int64(1), uint8(20))
	f.Fuzz(func(t *testing.T, seed int64, steps uint8) {
		for _, h := range []*history{newHistory(t, seed), newLimitHistory(t, seed)} {
			for range steps {
				h.step()
			}
		}
	})
}
