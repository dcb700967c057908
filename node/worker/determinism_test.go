package worker

import (
	"fmt"
	"hash/fnv"
	"io"
	"testing"

	"google.golang.org/protobuf/proto"
)

// Identical inputs produce byte-identical outputs (W9). The scenario passes many sessions and waiters, which the worker
// keeps in maps, through a partition, a migration and their expiry.
func TestDeterminism(t *testing.T) {
	run := func() uint64 {
		clientSeq, lastDriveID = 0, firstDriveID
		h, sum := newMigrationFixture(t, 3, 60_000), fnv.New64a()
		h.trace = traceTo(sum)
		wait := func() {
			for i := range 20 {
				h.client(1, 4_000).acquire(h.names[i%len(h.names)], 60_000)
			}
		}
		wait()
		h.partition(h.leader(1).id)
		h.run(3 * second)
		h.heal()
		h.run(second)
		wait()
		h.drop = 0.02
		h.migrationDriver.finish(10 * second)
		h.run(6 * second) // the waiters expire
		return sum.Sum64()
	}
	if first, second := run(), run(); first != second {
		t.Error("two runs from the same seed differ")
	}
}

// traceTo returns a trace function that writes the workers' output to h.
func traceTo(h io.Writer) func(*simNode, *Input, *Output) {
	return func(n *simNode, _ *Input, o *Output) {
		fmt.Fprint(h, n.id, n.s.now, o.Next, len(o.Snapshots), o.RemoveFiles, o.Leaders, o.Logs)
		for _, m := range o.Messages {
			b, _ := proto.MarshalOptions{Deterministic: true}.Marshal(m.Msg)
			fmt.Fprint(h, m.Shard, m.Peer, b)
		}
		for _, a := range o.Appends {
			fmt.Fprint(h, a.Shard, len(a.Entries), a.HardState, a.NeedSync, a.TruncateTo, len(a.Responses))
		}
		for _, st := range o.MigrationSteps {
			fmt.Fprint(h, st.ID, st.Shard, st.Step.Kind, *st.Step.Migration)
		}
		for _, d := range o.Results {
			fmt.Fprint(h, d.ID, d.Err, d.Leader, d.Members, d.Migration)
			if d.Step != nil {
				fmt.Fprint(h, d.Step.Status)
			}
		}
		for _, r := range o.Replies {
			for _, m := range []proto.Message{r.Response, r.Renewed, r.Hint} {
				b, _ := proto.MarshalOptions{Deterministic: true}.Marshal(m)
				fmt.Fprint(h, r.Stream, b)
			}
		}
	}
}
