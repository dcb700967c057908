package placement

import (
	"errors"
	"fmt"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// proposedBy returns the map after a process has proposed c. All entries have the same term, as they can in a fork.
func proposedBy(t *testing.T, m *placementv1.Map, process uint64, c Command) *placementv1.Map {
	t.Helper()
	machine, err := NewMachine(m, 1)
	if err != nil {
		t.Fatal(err)
	}
	e := entryOf(c)
	e.Proposer = process
	r, err := machine.Apply(2, 1, encode(t, e))
	if err != nil || !r.Changed {
		t.Fatalf("%v: got %v and %v, want a change", c, err, r.Rejected)
	}
	return r.Map
}

func TestCheckHistory(t *testing.T) {
	first, err := InitialMap("00112233445566778899aabbccddeeff",
		[]*placementv1.Node{nodeAt(1, "eu"), nodeAt(2, "eu"), nodeAt(3, "eu")}, 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	change := func(m *placementv1.Map, processes ...uint64) *placementv1.Map {
		for _, p := range processes {
			address := fmt.Sprint("gateway:", m.Generation%1000+1)
			m = proposedBy(t, m, p, &placementv1.UpdateNodeCommand{Node: 1, HttpAddress: &address})
		}
		return m
	}
	recoverFrom := func(m *placementv1.Map, replica int, id uint64) *placementv1.Map {
		next, err := RecoverMeta(m, m.Shards[0].Replicas[replica].Id, id, time.Time{})
		if err != nil {
			t.Fatal(err)
		}
		return next
	}
	base := change(first, 100, 200)
	recovered := recoverFrom(base, 0, 7)
	replaced := proto.CloneOf(change(base, 200))
	replaced.Shards[0].Replicas[0].Id = replaced.NextReplicaId
	replaced.NextReplicaId++
	distant := proposedBy(t, base, 200, &placementv1.AddNodeCommand{Node: nodeAt(4, "eu")})
	for i := range uint64(maxSegments) {
		distant = change(distant, 1000+i)
	}
	otherFourth := proposedBy(t, base, 300, &placementv1.AddNodeCommand{Node: nodeAt(5, "eu")})

	// The rows say whether a server may follow the other map if its side has a quorum, and if it has none.
	for _, c := range []struct {
		name                string
		own, other          *placementv1.Map
		relation            Relation
		withQuorum, without bool
	}{
		{"equal", base, base, SameHistory, true, true},
		{"from the first map", first, distant, SameHistory, true, true},
		{"same leader", base, change(base, 200), SameHistory, true, true},
		{"later leaders", base, change(base, 300, 100), SameHistory, true, true},
		{"ancestor", change(base, 300), base, SameHistory, true, true},
		{"distant descendant", base, distant, TooFarApart, true, true},
		{"second quorum, equal generation", change(base, 200), change(base, 300), Forked, false, false},
		{"second quorum, ahead", change(base, 200), change(base, 300, 200), Forked, false, false},
		{"second quorum, behind", change(base, 300, 200), change(base, 200), Forked, false, false},
		{"distant fork with the same node ID", otherFourth, distant, TooFarApart, false, false},
		{"recovery of this map", base, recovered, Forked, false, true},
		{"recovery of the first map", first, recoverFrom(first, 0, 7), Forked, false, true},
		{"recovery that lost this map", change(base, 200), change(recovered, 100), Forked, false, true},
		{"recovery from a replaced replica", replaced, recovered, Forked, false, false},
		{"recovery from a replica that is newer", base, recoverFrom(replaced, 0, 7), Forked, false, true},
		{"recovery of a second quorum", otherFourth, recoverFrom(distant, 0, 7), Forked, false, false},
		{"after the recovery", recovered, change(recovered, 100), SameHistory, true, true},
		{"without the recovery", recovered, change(base, 200), Forked, false, false},
		{"two recoveries of one map", recovered, change(recoverFrom(base, 1, 8), 100), Forked, false, false},
		{"two recoveries of one replica", recovered, change(recoverFrom(base, 0, 8), 100), Forked, false, false},
		{"the next recovery", recovered, recoverFrom(recovered, 0, 8), Forked, false, true},
		{"two missed recoveries", base, recoverFrom(recovered, 0, 8), Forked, false, true},
	} {
		a, b := Relate(c.own.Lineage, c.other.Lineage), Relate(c.other.Lineage, c.own.Lineage)
		if a != c.relation || b != c.relation {
			t.Errorf("%s: got the relations %d and %d, want %d", c.name, a, b, c.relation)
		}
		for quorum, want := range map[bool]bool{true: c.withQuorum, false: c.without} {
			err := CheckHistory(c.own, c.other, func(*placementv1.Recovery) bool { return quorum })
			if (err == nil) != want || err != nil && !errors.Is(err, ErrForked) {
				t.Errorf("%s, quorum %v: got %v, want to follow: %v", c.name, quorum, err, want)
			}
		}
	}
	if n := len(distant.Lineage.Segments); n != maxSegments {
		t.Errorf("got %d segments, want %d", n, maxSegments)
	}
}

func TestKeptQuorum(t *testing.T) {
	for _, c := range []struct {
		name            string
		leaderless, age time.Duration
		want            bool
	}{
		{"lost before the recovery", time.Hour + MinLeaderless, time.Hour, false},
		{"down since after the recovery", time.Minute, time.Hour, true},
		{"the recovered node's clock was set back", time.Second, -time.Hour, true},
	} {
		if got := KeptQuorum(c.leaderless, c.age); got != c.want {
			t.Errorf("%s: got %v", c.name, got)
		}
	}
}
