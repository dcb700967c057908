package core

import (
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// TestWaitMigratesToFullDisk migrates a wait to a shard whose leader's disk is nearly full. The rejection
// may be definite only once the wait is gone.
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
			if req.Shard == 2 && req.GetAcquire() != nil {
				return reject(codes.ResourceExhausted, "DISK_FULL")
			}
			return nil
		}
		var a *streamClient
		if via == "stream" {
			a = w.open(2)
			a.acquire(name, 60_000)
		} else {
			wait := uint64(60_000)
			s := w.openSession(t, 2)
			w.begin(3, Call{Request: &lockv1.AcquireRequest{SessionId: s, Name: name, WaitMs: &wait,
				RequestId: idUnless(via == "unary", 3)}})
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
			got = a.failures[1]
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

// A cancel must not share the fate of an acquire that a nearly full disk rejects.
func TestCancelOnFullDisk(t *testing.T) {
	w, _ := newCluster(1)
	c := w.open(1)
	w.reject = func(req *nodev1.Request) *nodev1.Response {
		if req.GetAcquire() != nil {
			return reject(codes.ResourceExhausted, reason.DiskFull)
		}
		return nil
	}
	acquire := c.start(c.nextAcquire("x", 0))
	cancel := c.cancel(1)
	if r := c.await(t, acquire); reason.Of(r.GetFailure()) != reason.DiskFull {
		t.Errorf("acquire: got %v, want DISK_FULL", r)
	}
	if r := c.await(t, cancel); r.GetCancel() == nil {
		t.Errorf("cancel: got %v, want success", r)
	}
}
