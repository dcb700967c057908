package worker

import (
	"testing"

	"github.com/mortise-lock/mortise/node/logstore"
)

// A follower behind the compacted log gets a snapshot, even if the first attempts fail.
func TestSnapshotCatchUp(t *testing.T) {
	fails := 3
	s := newSim(t, 11, 3, 1, func(s *sim) {
		s.policy = SnapshotPolicy{Entries: 30, KeepEntries: 5}
		s.snapshotOK = func(NodeID) bool { fails--; return fails < 0 }
	})
	n := s.waitLeader(1)
	away := s.nodes[int(n.id)%3]
	away.crash()
	c := s.client(1, 600_000)
	for i := range 200 {
		c.mustAcquire(s.nameIn(1, i))
	}
	away.start()
	s.checkReplicas()
	if away.w.Counters().SnapshotsInstalled == 0 {
		t.Fatal("no snapshot was installed")
	}
	if len(away.files) > 8 {
		t.Errorf("%d files are left", len(away.files))
	}
	// The follower must be able to restart from the received snapshot and form a quorum.
	away.crash()
	away.start()
	n.crash()
	s.waitLeader(1)
	c.mustAcquire(s.nameIn(1, 999))
}

// Compaction retains the entries after a snapshot that is being sent. Otherwise, under load, every slow
// snapshot would be obsolete on arrival.
func TestSlowSnapshot(t *testing.T) {
	s := newSim(t, 61, 3, 1, func(s *sim) {
		s.policy = SnapshotPolicy{Entries: 20, KeepEntries: 2}
		s.snapshotTravel = 5 * second
	})
	n := s.waitLeader(1)
	away := s.nodes[int(n.id)%3]
	away.crash()
	c := s.client(1, 600_000)
	load := func(d Time) {
		for end := s.now + d; s.now < end; {
			c.seq++
			name := s.nameIn(1, int(c.seq))
			c.release(c.seq, name, s.do(1, c.stream, c.acquireReq(c.seq, name, 0)).GetAcquire().GetGranted().GetToken())
		}
	}
	load(2 * second)
	away.start()
	load(20 * second)
	lead, _ := n.w.Status(1)
	follower, _ := away.w.Status(1)
	if behind := lead.Applied - follower.Applied; behind > 100 {
		t.Errorf("after 20 s the follower is %d entries behind", behind)
	}
	if k := away.w.Counters().SnapshotsInstalled; k != 1 {
		t.Errorf("%d snapshots were installed, want 1", k)
	}
	s.checkReplicas()
}

// A leader replaces a corrupt snapshot file instead of resending it forever.
func TestDamagedSnapshotIsReplaced(t *testing.T) {
	s := newSim(t, 15, 3, 1, func(s *sim) { s.policy = SnapshotPolicy{Entries: 1000, KeepEntries: 5} })
	n := s.waitLeader(1)
	away := s.nodes[int(n.id)%3]
	away.crash()
	c := s.client(1, 600_000)
	for i := 0; n.w.Counters().SnapshotsWritten == 0; i++ {
		c.mustAcquire(s.nameIn(1, i))
	}
	n.damaged = map[string]bool{}
	for f := range n.files {
		n.damaged[f] = true
	}
	away.start()
	s.run(2 * second)
	written := n.w.Counters().SnapshotsWritten
	c.mustAcquire(s.nameIn(1, 100_000)) // far less than 1000 entries
	s.checkReplicas()
	if away.w.Counters().SnapshotsInstalled == 0 {
		t.Error("nothing was installed")
	}
	if got := n.w.Counters().SnapshotsWritten - written; got > 2 {
		t.Errorf("%d snapshots were written instead of one", got)
	}
}

// The previous snapshot file must still exist after a crash between writing a snapshot and syncing the new
// base (W10).
func TestRestoredFileSurvivesCrash(t *testing.T) {
	s := newSim(t, 27, 3, 1, func(s *sim) { s.policy = SnapshotPolicy{Entries: 20, KeepEntries: 4} })
	n := s.waitLeader(1)
	c := s.client(1, 600_000)
	for i := range 6 {
		base := n.w.byShard[1].group.Log.Base.Index
		n.syncTime = milli
		for k := 0; n.w.byShard[1].group.Log.Base.Index == base; k++ {
			c.mustAcquire(s.nameIn(1, 100*i+k))
			if k > 10 {
				n.syncTime = 30 * milli
			}
		}
		n.crash()
		n.start() // fails the test if the file is gone
		n = s.waitLeader(1)
	}
	s.checkReplicas()
}

// A replica can replace its first snapshot before the write that created it is durable. That write's base has no file,
// and supersedes none (W10).
func TestEmptyBaseSupersedesNoFile(t *testing.T) {
	s := snapshotter{shardEnv: &shardEnv{env: new(env)}, obsolete: []obsoleteFile{{name: "first"}}}
	s.out = new(Output)
	for _, file := range []string{"", "first", "second"} {
		s.baseDurable(&logstore.Base{Snapshot: file})
		if removed := len(s.out.RemoveFiles) > 0; removed != (file == "second") {
			t.Fatalf("with the durable base %q, the removed files are %q", file, s.out.RemoveFiles)
		}
	}
}
