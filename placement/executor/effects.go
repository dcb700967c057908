package executor

import (
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/placement/planner"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// Input is what happened since the last step.
type Input struct {
	// Now is of the driver's clock, which only rises.
	Now   time.Duration
	Map   *placementv1.Map
	Loads *load.Tracker
	// Answers to effects, in any order.
	Answers []Answer
	// Plan is what is to be begun; the zero Plan begins nothing.
	Plan planner.Plan
	// UnixMS is the wall clock, for people only.
	UnixMS uint64
}

// Output is what to do.
type Output struct {
	Effects []Effect
	// Events are for logs and consoles.
	Events []Event
	// Next is when to call Step again if nothing happens before.
	Next time.Duration
}

// Effect has exactly one of its pointers or its command set.
type Effect struct {
	ID             uint64
	Propose        placement.Command
	SetMembers     *SetMembers
	Transfer       *Transfer
	DriveMigration *DriveMigration
}

// SetMembers asks Node, the leader of the shard, to bring the group to these
// members, or, without members, only which it has. Configuration is that of the Group
// from which they follow: if it has another one by then, nothing is to be changed.
type SetMembers struct {
	Node          uint64
	Shard         uint32
	Members       []*placementv1.Replica
	Configuration uint64
}

// Transfer asks Node to hand the leadership of the shard to node To.
type Transfer struct {
	Node  uint64
	Shard uint32
	To    uint64
}

// DriveMigration asks Node, the leader of the migration's source, to go on with it, or, with
// its cancel set, to settle what it has begun.
type DriveMigration struct {
	Node      uint64
	Migration *placementv1.Migration
}

// Answer ends the effect of the same ID.
type Answer struct {
	ID uint64
	// Err says why it failed, or that its outcome is unknown; empty: it was done, or
	// answered with Group.
	Err string
	// Leader is the node that leads by the word of a node that does not; 0: unknown.
	Leader uint64
	// Group answers SetMembers, Moved answers DriveMigration.
	Group *Group
	Moved *Moved
}

// Moved is how far a migration is by the word of its source's leader.
type Moved struct {
	Leader uint64
	// Names are what the source does not own any more, of those that are to move.
	Names []*placementv1.Selector
	// Over: nothing of it is frozen, and nothing will be.
	Over bool
	// Moved and Found count names in use, since that leader began.
	Moved, Found uint64
	// Waits is what it waits for, in words.
	Waits string
}

// Group is what a leader says of its group's members.
type Group struct {
	Leader  uint64
	Members []Member
	// Joint: it is between two configurations.
	Joint bool
	// Settled: the members are those that were asked for, and nothing is under way.
	Settled bool
	// Rejected says why nothing is done about a difference.
	Rejected string
	// Configuration stands for who votes and who learns.
	Configuration uint64
}

// Member is one replica as its leader sees it.
type Member struct {
	Replica, Node uint64
	Voter         bool
	// Replicating: it takes the log as it comes. Active: it was heard lately.
	Replicating, Active bool
	// Match is the last index that it has, Lag how many entries follow.
	Match, Lag uint64
}

// Event is something that people may want to know.
type Event struct {
	Shard uint32
	// Operator is 0 for transfers of leadership.
	Operator uint64
	Text     string
}
