package core

import (
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// TestWaitMigratesToFullDisk migrates a wait to a shard whose leader's disk is nearly full. The session must
// still register there, and the rejection may be definite only once the wait is gone (seed 949327246468 of
// ops/test/sim).
func TestWaitMigratesToFullDisk(t *testing.T) {
	for _, via := range []string{"stream", "unary", "unary with request ID"} {
		w := newSim(14, 2, 3)
		mv := w.enableMigrations()
		w.boot()
		name := nameIn(w, 1)
		holder := w.open(1)
		holder.acquire(name, 0)
		w.settle()
		w.reject = func(req *nodev1.Request) *nodev1.Response {
			if r := req.GetRegister(); req.Shard == 2 && (req.GetAcquire() != nil || r != nil && !r.HasState) {
				return reject(codes.ResourceExhausted, "DISK_FULL")
			}
			return nil
		}
		var a *client
		if via == "stream" {
			a = w.open(2)
			a.acquire(name, 60_000)
		} else {
			wait := uint64(60_000)
			s := w.openSession(t, 2)
			w.step(Input{Kind: CallStarted, Call: 3, GeneratedID: via == "unary",
				Request: &lockv1.AcquireRequest{SessionId: s, Name: name, WaitMs: &wait, RequestId: hexID(3)}})
		}
		w.settle()
		if q := w.shards[0].lock(name).queue; len(q) != 1 {
			t.Fatalf("%s: got %d waiters before the migration, want 1", via, len(q))
		}
		mv.freeze([]string{name}, w.shards[1])
		mv.finish()
		w.settle()
		var got *lockv1.Failure
		if via == "stream" {
			for _, e := range a.poll() {
				if e.GetEnded() != nil {
					got = e.GetEnded().Failure
				}
			}
		} else if len(w.results[3]) == 1 {
			got = w.results[3][0].Failure
		}
		if reason.Of(got) != "DISK_FULL" {
			t.Errorf("%s: got %v, want DISK_FULL", via, got)
		}
		waiting := len(w.shards[1].lock(name).queue)
		// With a seq or a caller-supplied request ID, the wait remains and the failure is ambiguous.
		if unknown := codes.Code(got.GetCode()) == codes.Unavailable; unknown != (via != "unary") ||
			unknown != (waiting == 1) {
			t.Errorf("%s: %d waiters remain after %v", via, waiting, got)
		}
	}
}

// TestCancelOnFullDisk checks that a cancel can register on a nearly full disk, even if it first queued
// behind the rejected Register of a new acquire.
func TestCancelOnFullDisk(t *testing.T) {
	w := newSim(15, 2, 3)
	w.boot()
	session := w.openSession(t, 1)
	w.call(t, 2, &lockv1.AcquireRequest{SessionId: session, Name: nameIn(w, 1), RequestId: hexID(2)})
	w.reject = func(req *nodev1.Request) *nodev1.Response {
		if r := req.GetRegister(); req.GetAcquire() != nil || r != nil && !r.HasState {
			return reject(codes.ResourceExhausted, "DISK_FULL")
		}
		return nil
	}
	name := nameIn(w, 2)
	w.step(Input{
		Kind: CallStarted, Call: 3, Request: &lockv1.AcquireRequest{
			SessionId: session, Name: name, RequestId: hexID(3),
		},
	})
	w.step(Input{
		Kind: CallStarted, Call: 4, Request: &lockv1.CancelRequest{SessionId: session, Name: name, RequestId: hexID(4)},
	})
	w.settle()
	if a := w.results[3]; len(a) != 1 || reason.Of(a[0].Failure) != "DISK_FULL" {
		t.Errorf("acquire: got %v, want DISK_FULL", a)
	}
	if a := w.results[4]; len(a) != 1 || a[0].Failure != nil {
		t.Errorf("cancel: got %v, want success", a)
	}
}
