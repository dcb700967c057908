package worker

import (
	"slices"
	"testing"

	"github.com/mortise-lock/mortise/node/raftgroup"
	"go.etcd.io/raft/v3/raftpb"
)

// demoted is a group whose leader crashed in a joint configuration and whose outgoing voter is campaigning.
// The incoming voters are node 4, the crashed leader and one other.
type demoted struct {
	*sim
	c        *client
	m        *move
	dead, to *simNode // the crashed leader and the outgoing voter
	r        *replica // the outgoing voter's replica
}

func newDemoted(t *testing.T, seed uint64) *demoted {
	s := newSim(t, seed, 4, 1, withSpare(1))
	d := &demoted{sim: s, dead: s.waitLeader(1)}
	d.c = s.client(1, 60_000)
	d.to = s.nodes[d.dead.id%3]
	d.m = s.move(1, d.to.id, 4)
	d.m.until(moveSwap)
	d.dead = s.waitLeader(1)
	s.until(second, "all nodes have the map", func() bool {
		return !slices.ContainsFunc(s.nodes, func(n *simNode) bool { return n.placed != s.placed })
	})
	cc := raftgroup.NextConfChange(d.dead.w.byShard[1].group.Log.Conf, d.m.target())
	if seed%3 == 0 { // remove the voter directly, which SetMembers never does
		for _, c := range cc.Changes {
			if c.GetNodeId() == s.on(1, d.to.id).Replica {
				c.Type = raftpb.ConfChangeRemoveNode.Enum()
			}
		}
	}
	d.dead.w.byShard[1].leader.raft.ProposeConfChange(cc)
	s.until(second, "a joint configuration", func() bool { return d.dead.w.byShard[1].group.Joint() })
	if seed%4 < 2 {
		s.net = nil // the entry that leaves the joint configuration is lost with the leader
	}
	s.partition(d.dead.id)
	s.run(3 * milli) // deliver the messages in flight
	s.heal()
	d.dead.crash()
	d.r = d.to.w.byShard[1]
	_ = d.r.group.Raft.ForgetLeader()
	_ = d.r.group.Raft.Campaign()
	d.r.Wake()
	return d
}

// lead sends acquires until the outgoing voter has become leader and been demoted. It returns false if that
// does not happen.
func (d *demoted) lead() bool {
	name, led := d.nameIn(1, 1), false
	for end := d.now + 500*milli; d.now < end; d.run(milli) {
		if d.r.leader != nil {
			led = true
			d.c.seq++
			d.send(d.to, d.c.stream, 1, d.c.acquireReq(d.c.seq, name, 0))
		} else if led {
			return !d.r.group.IsVoter(d.r.group.ID)
		}
	}
	return false
}

// An outgoing voter becomes leader in a joint configuration and must step down when it ends. The others must
// elect a leader immediately, possibly with its vote, and must also recover if it crashes.
func TestDemotedWhileLeading(t *testing.T) {
	led := 0
	for seed := range uint64(60) {
		d := newDemoted(t, seed)
		if !d.lead() {
			continue
		}
		led++
		if st, _ := d.to.w.Status(1); st.Queued+st.Pending > 0 {
			t.Fatalf("seed %d: commands still wait at a demoted leader", seed)
		}
		if seed%2 == 0 {
			d.until(100*milli, "a new leader", func() bool { return d.leader(1) != nil })
		} else {
			d.to.crash()
		}
		d.c.mustAcquire(d.nameIn(1, 2))
		d.dead.start()
		d.to.restart()
		d.m.finish()
		d.checkReplicas()
		d.checkMembers(1)
	}
	if led < 20 {
		t.Errorf("a leader was demoted in %d runs, want at least 20", led)
	}
}

// A draining or disk-stalled leader transfers leadership during a conf change, never to a learner, and the
// change completes.
func TestStepDownDuringConfChange(t *testing.T) {
	for seed := range uint64(16) {
		s := newSim(t, seed, 4, 1, withSpare(1))
		lead := s.waitLeader(1)
		m := s.move(1, lead.id%3+1, 4)
		m.until(moveSwap)
		lead = s.waitLeader(1)
		s.setMembers(lead, 1, m.target())
		s.run(Time(seed/2%8) * milli)
		lead.draining = seed%2 == 0
		if lead.draining {
			s.until(5*second, "the leader has drained", func() bool { return lead.drained })
		} else {
			lead.stuckDisk, lead.diskStalled = true, true
		}
		s.until(6*second, "another leader", func() bool { n := s.leader(1); return n != nil && n != lead })
		if n := s.leader(1); !n.w.byShard[1].group.IsVoter(n.w.byShard[1].group.ID) {
			t.Fatal("a learner leads")
		}
		lead.draining, lead.stuckDisk, lead.diskStalled = false, false, false
		m.finish()
		s.client(1, 60_000).mustAcquire(s.nameIn(1, 1))
		s.checkReplicas()
		s.checkMembers(1)
	}
}
