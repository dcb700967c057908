package worker

import (
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

func TestDescribeCountsOmittedHolders(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	s.waitLeader(1)
	c := s.client(1, 600_000)
	for range shard.MaxHoldersShown + 3 {
		c.do(c.nextAcquire("x", func(q *nodev1.Acquire) { q.Mode = lockv1.Mode_MODE_SHARED }))
	}
	listed := s.do(1, 9, &nodev1.Request{Op: &nodev1.Request_List{List: &nodev1.List{Max: 1}}}).GetList().Locks[0]
	if described := s.describeNow("x"); listed.HoldersOmitted != 3 || described.HoldersOmitted != 0 {
		t.Errorf("List omits %d holders and Describe %d, want 3 and 0", listed.HoldersOmitted, described.HoldersOmitted)
	}
}
