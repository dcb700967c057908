package gossip

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"
)

// A node with a duplicate name logs one error with the other node's address. Third nodes see the conflict
// until one of the two stops.
func TestNameConflict(t *testing.T) {
	withCluster(t, func(t *testing.T, v *cluster) {
		v.startAll()
		log := &logBuffer{}
		second, err := Start(Config{Self: Member{Name: "n2", Address: "copy:1", Region: "eu"}, Listen: at(9),
			Join: []string{at(1)}, transport: v.c.open(at(9)),
			Logger: slog.New(slog.NewTextHandler(log, nil))})
		if err != nil {
			t.Fatal(err)
		}
		v.advance(3 * time.Second)
		if got := second.NameConflicts(); len(got) != 1 || got[0].Known.Address != "copy:1" ||
			got[0].Other.Address != "x:1" || got[0].Other.Gossip != at(2) {
			t.Errorf("the second n2 sees %v", got)
		}
		if got := v.members["n1"].NameConflicts(); len(got) != 1 ||
			got[0].String() != "two nodes are named n2, at x:1 and copy:1; names must be unique" {
			t.Errorf("n1 sees %v", got)
		}
		v.advance(time.Minute)
		if n := strings.Count(log.String(), "level=ERROR"); n != 1 || !strings.Contains(log.String(), "other=x:1") {
			t.Errorf("got %d errors, want one with the other node's address; log:\n%s", n, log)
		}
		v.kill(second)
		v.advance(5 * time.Second)
		v.awaitConvergence("after stopping the duplicate", 2*time.Minute)
	})
}

// Two members crash and restart on each other's address. Memberlist ignores that until they have been dead for a while.
func TestMovedMembers(t *testing.T) {
	withCluster(t, func(t *testing.T, v *cluster) {
		v.startAll()
		// A moved member can miss the other for a while: the news of the old one's death also applies to the new one,
		// which must first refute it. The placement map has both new addresses by then.
		all, unmoved := []string{"n1", "n2", "n3", "n4", "n5"}, []string{"n3", "n4", "n5"}
		expect := func(when string, observers []string, addresses ...int) {
			t.Helper()
			for _, name := range observers {
				g := v.members[name]
				var got, want []string
				for _, m := range g.Members() {
					got = append(got, m.Gossip)
				}
				for _, i := range addresses {
					want = append(want, at(i))
				}
				if !slices.Equal(got, want) || len(g.NameConflicts()) > 0 {
					t.Fatalf("%s: %s sees %v and the conflicts %v, want %v", when, name, got, g.NameConflicts(), want)
				}
			}
		}
		restart := func(n1, n2 int) {
			v.kill(v.members["n1"])
			v.kill(v.members["n2"])
			v.start(1, at(n1), at(n2), at(3), at(4), at(5))
			v.start(2, at(n2), at(n1), at(3), at(4), at(5))
			v.advance(3 * time.Second)
		}
		restart(2, 1)
		for i := range 90 {
			expect(fmt.Sprintf("%d s after the swap", 3+i), unmoved, 2, 1, 3, 4, 5)
			v.advance(time.Second)
		}
		expect("long after the swap", all, 2, 1, 3, 4, 5)

		restart(8, 9)
		expect("at unused addresses", unmoved, 8, 9, 3, 4, 5)
		for _, name := range []string{"n1", "n2"} {
			v.kill(v.members[name])
			delete(v.members, name)
		}
		v.advance(time.Minute)
		expect("after a crash before memberlist has accepted the addresses", unmoved, 3, 4, 5)
	})
}

// A change of address is confirmed by a ping, whose timeout must allow for a distant member.
func TestDistantMemberMoves(t *testing.T) {
	withCluster(t, func(t *testing.T, v *cluster) {
		v.startAll()
		v.setFaults(nil, func(string, string) time.Duration { return 300 * time.Millisecond })
		v.kill(v.members["n1"])
		v.start(1, at(9), at(2))
		v.advance(5 * time.Second)
		if got := v.members["n2"].Members()[0].Gossip; got != at(9) {
			t.Errorf("n2 has the address %s for n1, want %s", got, at(9))
		}
	})
}

func TestMoveSurvivesLostPings(t *testing.T) {
	withCluster(t, func(t *testing.T, v *cluster) {
		v.startAll()
		v.kill(v.members["n1"])
		v.start(1, at(9), at(2))
		v.advance(5 * time.Millisecond) // the join has completed
		v.setFaults(func(from, _ string) bool { return from == at(9) }, nil)
		v.advance(2 * time.Second)
		v.setFaults(nil, nil)
		v.advance(4 * time.Second)
		if got := v.members["n2"].Members()[0].Gossip; got != at(9) {
			t.Errorf("n2 has the address %s for n1, want %s", got, at(9))
		}
	})
}
