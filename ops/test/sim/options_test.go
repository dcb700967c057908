//go:build system

package sim

import (
	"fmt"
	"testing"

	"github.com/mortise-lock/mortise/node/worker"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// everyOption sets each field that lock.proto declares in HoldOptions, to a value that depends on the variant.
func everyOption(t *testing.T, variant int) *lockv1.HoldOptions {
	o := new(lockv1.HoldOptions)
	m := o.ProtoReflect()
	for i := range m.Descriptor().Fields().Len() {
		f, n := m.Descriptor().Fields().Get(i), 100*variant+i
		text := protoreflect.ValueOfString(fmt.Sprint("text", n))
		switch {
		case f.Name() == "reservation_key" || f.Name() == "claim": // they exclude other options; see TestSeeds
		case f.IsMap():
			m.Mutable(f).Map().Set(text.MapKey(), text)
		case f.Kind() == protoreflect.StringKind:
			m.Set(f, text)
		case f.Kind() == protoreflect.Uint64Kind:
			m.Set(f, protoreflect.ValueOfUint64(uint64(n)))
		default:
			t.Fatalf("add a case for the type of %s", f.FullName())
		}
	}
	return o
}

// TestNoOptionIsDropped gives a hold and a wait every option. Describe must return them unchanged after they have
// passed through the SDK, a gateway, the log, a snapshot and a migration.
func TestNoOptionIsDropped(t *testing.T) {
	const snapshotEntries = 200
	w := scenario(t, Config{Seed: 29, Shards: 2, Driver: true, NoHistory: true,
		Snapshots: worker.SnapshotPolicy{Entries: snapshotEntries, KeepEntries: 1}})
	lock := func(variant int) *Grant {
		req := Request{Name: "x", Wait: Wait, Options: everyOption(t, variant)}
		return w.Lock(w.AddClient().Open(60*second), req, second)
	}
	expect := func(event string, g *Grant) {
		t.Helper()
		var got *lockv1.DescribeResponse
		c := w.AddClient()
		c.unary(c.randomGateway(), &lockv1.DescribeRequest{Name: "x"}, 10*second, func(r any, _ *lockv1.Failure) {
			got, _ = r.(*lockv1.DescribeResponse)
		})
		w.Until(10*second, func() bool { return got != nil })
		hs := got.GetHolders()
		if len(hs) != 1 || hs[0].Token != g.Token || !proto.Equal(hs[0].Options, g.Req.Options) {
			t.Fatalf("after %s: got %v, want token %d with the options %v", event, got, g.Token, g.Req.Options)
		}
	}
	restartAll := func() {
		for n := range w.nodes {
			w.Crash(n + 1)
		}
		for n := range w.nodes {
			w.Restart(n + 1)
		}
		w.Run(10 * second)
	}
	holder, waiter := lock(1), lock(2)
	expect("the grant", holder)

	restartAll()
	if w.stats.Snapshots != 0 {
		t.Fatal("a snapshot preceded the replay of the log")
	}
	expect("a replay of the log", holder)

	source, s := w.shardOf("x"), w.AddClient().Open(60*second)
	for range snapshotEntries {
		w.Lock(s, exclusive(w.NameIn(source, 0), Wait), second).Release()
		w.Run(20 * ms)
	}
	w.Run(second)
	if w.stats.Snapshots < uint64(len(w.nodes)) {
		t.Fatalf("the replicas took only %d snapshots", w.stats.Snapshots)
	}
	restartAll()
	expect("a restore of a snapshot", holder)

	migrate(w, "x")
	if !w.Until(20*second, func() bool { return w.shardOf("x") != source }) {
		t.Fatal("the lock did not migrate")
	}
	expect("a migration", holder)

	holder.Release()
	w.Until(30*second, func() bool { return waiter.State == Held })
	expect("the grant to the waiter", waiter)
}
