package worker

import "testing"

func TestPastCommitTrailsCommit(t *testing.T) {
	s := newSim(t, 1, 3, 1)
	leader := s.waitLeader(1)
	s.client(1, 60_000).mustAcquire(s.nameIn(1, 0))
	granted, _ := leader.w.Status(1)
	s.run(2 * second)
	if st, _ := leader.w.Status(1); st.PastCommit >= granted.Commit {
		t.Errorf("after 2 s: past commit %d includes entry %d", st.PastCommit, granted.Commit)
	}
	s.run(5 * second)
	if st, _ := leader.w.Status(1); st.PastCommit < granted.Commit {
		t.Errorf("after 7 s: past commit %d excludes entry %d", st.PastCommit, granted.Commit)
	}
}
