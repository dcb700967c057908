package shard

import "testing"

const fewResults = 4

func newRigWithFewResults(t *testing.T) *rig {
	r := newRig(t)
	r.m.limits.ResultsPerRegistration = fewResults
	return r
}

// A client that never advances its watermark, or that has none, is not rejected for its cached results.
func TestCachedResultsRejectNothing(t *testing.T) {
	for name, id := range map[string]func(uint64) AcquireID{"seq": numbered, "request ID": requestID} {
		t.Run(name, func(t *testing.T) {
			r := newRigWithFewResults(t)
			r.occupy("busy")
			for n := uint64(1); n < 30*fewResults; n += 4 {
				r.mustHold(id(n), "x")
				for _, c := range []Command{
					bySession(KindRelease, id(n), "x"),
					bySession(KindAcquire, id(n+1), "busy"),
					bySession(KindCancel, id(n+2), "unseen"),
					pollOf(id(n+3), "busy"),
					bySession(KindCancel, id(n+3), "busy"),
				} {
					c.FirstIncompleteSeq = 1
					if res := r.do(c); res.Status != StatusOK {
						t.Fatalf("%+v: got %+v", c, res)
					}
					cached := r.m.regs.At(r.m.regBySession[testSession]).numResults
					if n := cached[bySeqList] + cached[byRequestList]; n > fewResults {
						t.Fatalf("%+v: %d results are cached, want at most %d", c, n, fewResults)
					}
				}
			}
		})
	}
}

func TestRetrySucceedsOnceALimitHasRoom(t *testing.T) {
	for name, id := range map[string]func(uint64) AcquireID{"seq": numbered, "request ID": requestID} {
		r := newRig(t)
		r.m.limits.Holds = 1
		release := r.occupy("other")
		for n := range uint64(2) {
			if res := r.do(bySession(KindAcquire, id(1+n), "x")); res.Status != StatusLimitExceeded {
				t.Fatalf("%s: at the limit: got %+v", name, res)
			}
		}
		r.do(bySession(KindCancel, id(1), "x"))
		r.do(release)
		if res := r.do(bySession(KindAcquire, id(1), "x")); res.Reason != ReasonCancelled {
			t.Errorf("%s: after the cancel: got %+v", name, res)
		}
		r.mustHold(id(2), "x")
	}
}

func TestEvictedSeqStaysStale(t *testing.T) {
	r := newRigWithFewResults(t)
	release := r.occupy("x")
	const last = 3 * fewResults
	for seq := uint64(1); seq <= last; seq++ {
		r.do(bySession(KindAcquire, numbered(seq), "x"))
	}
	for n := range uint64(last) { // these evict only each other
		r.do(bySession(KindAcquire, requestID(n), "x"))
	}
	r.do(release)
	r.reload(t)
	for seq := uint64(1); seq <= last; seq++ {
		res := r.do(bySession(KindAcquire, numbered(seq), "x"))
		if evicted := seq <= last-fewResults; evicted != (res.Status == StatusStaleSeq) ||
			!evicted && res.Reason != ReasonBusy {
			t.Errorf("duplicate of seq %d: got %+v", seq, res)
		}
	}
}

// An expired result that GC has not freed yet must neither move the watermark nor displace a live result (invariant 9).
func TestEvictionIsIndependentOfGC(t *testing.T) {
	eager, lazy := newRigWithFewResults(t), newRigWithFewResults(t)
	lazy.m.gcBudget = gcBudget{}
	for _, r := range []*rig{eager, lazy} {
		for seq := range uint64(fewResults) {
			r.do(bySession(KindCancel, numbered(100+seq), "x"))
		}
		r.time += LeaderTime(defaultRetention.Results)
		r.apply()
		for seq := range uint64(fewResults) {
			r.do(bySession(KindCancel, numbered(2+seq), "x"))
		}
		r.mustHold(numbered(1), "x")
	}
	if eager.m.Hash() != lazy.m.Hash() {
		t.Error("the replicas differ")
	}
}

func TestExpiredResultIsFreed(t *testing.T) {
	r := newRig(t)
	r.occupy("busy")
	r.do(bySession(KindAcquire, numbered(1), "busy"))
	r.time += LeaderTime(defaultRetention.Results)
	r.apply()
	if err := r.m.Check(); err != nil || r.m.discards[DiscardExpiredResult] != 1 {
		t.Errorf("got the discards %v, and the error %v", r.m.discards, err)
	}
}
