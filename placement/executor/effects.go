package executor

import (
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/placement/planner"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// Input holds the current state and the responses received since the last Step.
type Input struct {
	// Now is the caller's monotonic time.
	Now   time.Duration
	Map   *placementv1.Map
	Loads *load.Tracker
	// Responses holds the results of the Effects that earlier Steps returned, in any order.
	Responses []Response
	// Plan holds the changes that the planner has chosen to start. It may be empty.
	Plan planner.Plan
	// UnixMS is wall-clock time, for display only.
	UnixMS uint64
}

// Output is the result of a Step.
type Output struct {
	Effects []Effect
	// Events are shown to admins and logged.
	Events []Event
	// Next is the latest time at which to call Step again.
	Next time.Duration
}

// Effect is an RPC or a map proposal that the caller must perform for the executor. Exactly one field besides
// ID is set.
type Effect struct {
	ID uint64
	// Propose is a command to propose to the meta shard.
	Propose        placement.Command
	SetMembers     *SetMembers
	Transfer       *Transfer
	DriveMigration *DriveMigration
}

// SetMembers requests that Node, the shard's presumed leader, change the Raft group's membership to Members.
// If Members is empty, the request only queries the group. Configuration is the last Group.Configuration
// seen; the leader makes no change unless that is still current.
type SetMembers struct {
	Node          uint64
	Shard         uint32
	Members       []*placementv1.Replica
	Configuration uint64
}

// Transfer requests a transfer of the shard's leadership. Node is the current leader's node and To the
// transferee's.
type Transfer struct {
	Node  uint64
	Shard uint32
	To    uint64
}

// DriveMigration requests that Node, the presumed leader of the [placement.LeadingShard], continue the migration or, if
// it is canceled, resolve the span in flight and stop.
type DriveMigration struct {
	Node      uint64
	Migration *placementv1.Migration
}

// Response is the result of the [Effect] with the same ID.
type Response struct {
	ID uint64
	// Err describes the failure, or is empty on success. A request that failed may still have been applied.
	Err string
	// Leader is a leader hint from a node that is not the leader, or 0.
	Leader uint64
	// Group is the result of a SetMembers request.
	Group *Group
	// Migration is the result of a DriveMigration request.
	Migration *MigrationStatus
}

// MigrationStatus is the progress of a migration as reported by the source's leader.
type MigrationStatus struct {
	Leader uint64
	// Moved is the subset of the migration's names that the source no longer owns.
	Moved []*placementv1.Selector
	// Completed means that the migration has ended at the source: no span is or will be frozen.
	Completed bool
	// NamesMoved counts the locks that this leader has migrated, out of an estimated NamesTotal.
	NamesMoved, NamesTotal uint64
	// BlockedOn describes why the migration is blocked, or is empty.
	BlockedOn string
	// ExceededLimit is the limit of the destination that rejected the latest span, or empty.
	ExceededLimit string
}

// Group is the membership of a Raft group as reported by its leader.
type Group struct {
	Leader  uint64
	Members []Member
	// Joint is set while the group is in a joint configuration.
	Joint bool
	// Settled is set if the group has the requested members and no conf change is pending.
	Settled bool
	// Rejected is the leader's reason for not making the requested change.
	Rejected string
	// Configuration identifies the current sets of voters and learners.
	Configuration uint64
}

// Member is one replica as its leader sees it.
type Member struct {
	Replica, Node uint64
	Voter         bool
	// Replicating means that the leader streams entries to the member, and Active that the member responded
	// recently.
	Replicating, Active bool
	// Match is the member's match index and Lag the number of entries it is behind.
	Match, Lag uint64
}

// Event is an entry in the placement history shown to admins.
type Event struct {
	Shard uint32
	// Operator is the ID of the operator, migration or assignment, or 0 if there is none.
	Operator uint64
	Text     string
}
