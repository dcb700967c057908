package shard

import "testing"

// copyOf returns a command of the copy of one session that has the given nonce.
func copyOf(nonce uint64, k Kind, seq uint64, name string) Command {
	c := Command{Kind: k, Session: SessionID{1}, Client: "c", TTL: 1e10, Nonce: nonce}
	if k != KindClose {
		c.Acquire, c.Name, c.FirstIncompleteSeq = AcquireID{Seq: seq}, name, seq
	}
	if k == KindAcquire {
		c.Mode = Exclusive
	}
	return c
}

func (r *rig) want(c Command, status Status) Result {
	r.t.Helper()
	res := r.do(c)
	if res.Status != status {
		r.t.Fatalf("%+v: got status %d, want %d", c, res.Status, status)
	}
	return res
}

func (r *rig) isFree(name string) bool {
	r.t.Helper()
	c := Command{Kind: KindAcquire, Session: SessionID{2}, Client: "rival", TTL: 1e10, Name: name, Mode: Exclusive}
	c.Acquire.Seq = r.m.Applied() + 1
	return r.want(c, StatusOK).State == AcquireGranted
}

func TestCopyCannotTouchRegistration(t *testing.T) {
	r := newRig(t)
	first := r.want(copyOf(1, KindAcquire, 5, "x"), StatusOK)
	r.want(copyOf(1, KindAcquire, 6, "y"), StatusOK)
	r.reload(t)
	for _, c := range []Command{
		copyOf(2, KindAcquire, 5, "x"), copyOf(2, KindAcquire, 6, "z"), copyOf(2, KindAcquire, 90, "z"),
		copyOf(2, KindCancel, 5, "x"), copyOf(2, KindCancel, 90, "z"), copyOf(2, KindClose, 0, ""),
	} {
		r.want(c, StatusCopied)
	}
	if again := r.want(copyOf(1, KindAcquire, 5, "x"), StatusOK); again.Token != first.Token {
		t.Errorf("the original's retry got token %d, want %d", again.Token, first.Token)
	}
	r.want(copyOf(1, KindAcquire, 7, "z"), StatusOK) // the copy has not raised the watermark
}

func TestCopyDoesNotJoinWaitOrResult(t *testing.T) {
	r := newRig(t)
	r.isFree("x")
	r.want(copyOf(1, KindAcquire, 5, "x"), StatusOK) // busy
	r.want(copyOf(2, KindAcquire, 5, "x"), StatusCopied)

	wait := copyOf(3, KindAcquire, 6, "x")
	wait.Poll = true
	wait.Registration = r.want(wait, StatusOK).Registration
	if _, ok := r.m.RepeatedWait(&wait); !ok {
		t.Error("the original's poll is not a repeated wait")
	}
	wait.Nonce = 4
	if _, ok := r.m.RepeatedWait(&wait); ok {
		t.Error("the copy's poll is a repeated wait")
	}
}

func TestHoldWithoutNonceKeepsRegistrationOpen(t *testing.T) {
	r := newRig(t)
	r.want(copyOf(0, KindAcquire, 1, "x"), StatusOK)
	r.want(copyOf(1, KindAcquire, 2, "y"), StatusOK)
	r.want(copyOf(2, KindCancel, 2, "y"), StatusOK)
}

func TestMigrationMergesNonces(t *testing.T) {
	for _, test := range []struct {
		name               string
		source, dest       uint64
		original, stranger Status // of further acquires with the source's nonce, and with a third nonce
	}{
		{"same", 1, 1, StatusOK, StatusCopied},
		{"unknown", 1, 0, StatusOK, StatusOK},
		{"mixed", 1, 2, StatusCopied, StatusCopied},
	} {
		t.Run(test.name, func(t *testing.T) {
			here, there := Selector{Prefix: "a/", HashLast: 1<<64 - 1}, Selector{Prefix: "b/", HashLast: 1<<64 - 1}
			p := pair{
				&rig{t: t, m: New(Config{ID: 1, Floor: 1, Owns: []Selector{here}})},
				&rig{t: t, m: New(Config{ID: 2, Floor: 1, Owns: []Selector{there}})},
			}
			p.src.want(copyOf(test.source, KindAcquire, 5, "a/x"), StatusOK)
			p.dst.want(copyOf(test.dest, KindAcquire, 6, "b/x"), StatusOK)
			p.dst.step(KindBeginMigration, Migration{ID: 1, Peer: 1})
			p.src.step(KindFreeze, Migration{ID: 1, Span: 1, Peer: 2, Selector: here})
			p.transfer(1, 1)
			p.activate(1, 1)
			r := p.dst
			r.reload(t)
			r.want(copyOf(test.source, KindAcquire, 5, "a/x"), test.original)
			r.want(copyOf(3, KindAcquire, 5, "a/x"), test.stranger)
			if test.name != "mixed" {
				return
			}
			r.want(copyOf(2, KindClose, 0, ""), StatusCopied)
			if res := r.want(copyOf(2, KindCancel, 5, "a/x"), StatusOK); res.NumEnded != 1 || len(r.out.Events) == 0 {
				t.Fatalf("the cancel ended %d holds, with the events %v", res.NumEnded, r.out.Events)
			}
			r.time += 2e10 - 1
			if r.isFree("a/x") {
				t.Error("the lock was granted within the other copy's lease")
			}
			r.time++
			if !r.isFree("a/x") {
				t.Error("the lock is unavailable after the lease")
			}
		})
	}
}

func TestResultMigratesWithItsNonce(t *testing.T) {
	here, there := Selector{Prefix: "a/", HashLast: 1<<64 - 1}, Selector{Prefix: "b/", HashLast: 1<<64 - 1}
	p := pair{
		&rig{t: t, m: New(Config{ID: 1, Floor: 1, Owns: []Selector{here}})},
		&rig{t: t, m: New(Config{ID: 2, Floor: 1, Owns: []Selector{there}})},
	}
	p.dst.want(copyOf(1, KindAcquire, 5, "b/x"), StatusOK)
	p.dst.want(copyOf(1, KindCancel, 5, "b/x"), StatusOK)
	p.src.isFree("a/x")
	p.src.want(copyOf(2, KindAcquire, 6, "a/x"), StatusOK) // busy
	p.dst.step(KindBeginMigration, Migration{ID: 1, Peer: 1})
	p.src.step(KindFreeze, Migration{ID: 1, Span: 1, Peer: 2, Selector: here})
	p.transfer(1, 1)
	p.activate(1, 1)
	if res := p.dst.want(copyOf(2, KindAcquire, 6, "a/x"), StatusOK); res.Reason != ReasonBusy {
		t.Errorf("the retry got %+v, want the cached result", res)
	}
}
