package planner

import (
	"fmt"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
)

// Timeouts and thresholds shared by the rules.
const (
	// FirstReportTimeout is how long a new placement driver waits for every node's first report.
	FirstReportTimeout = time.Minute
	// drainingGraceFactor multiplies ReplaceAfter for a draining node, which is presumably under maintenance.
	drainingGraceFactor = 6
	// BalanceCooldown is the minimum time between two balancing moves of a shard.
	BalanceCooldown = 5 * time.Minute
	// FailureBackoff is how long a node is not chosen again for a shard after a failed move or transfer.
	FailureBackoff = 2 * time.Minute

	// replicaTolerance is the fraction by which a node's replica load may deviate from the mean.
	replicaTolerance = 0.25
)

// ClusterState is the planner's complete input.
type ClusterState struct {
	// Now is the current time on the clock that Loads uses.
	Now   time.Duration
	Map   *placementv1.Map
	Loads *load.Tracker
	History
}

// History is the executor's record of recent changes, which the map does not hold. The planner only reads it.
type History struct {
	// Transfers are the leadership transfers in flight.
	Transfers []Transfer
	// These hold, by shard, the times of the last balancing move and of the end of the last migration.
	LastBalanced, LastMigrated map[uint32]time.Duration
	// ColdSince holds the time since when each cold shard has satisfied IsCold.
	ColdSince map[uint32]time.Duration
	// LastFailed is when a shard's move or transfer to a node last failed.
	LastFailed map[Target]time.Duration
}

// Target identifies the destination node of a shard's replica move or leadership transfer.
type Target struct {
	Shard uint32
	Node  uint64
}

// Plan holds the changes to start now.
type Plan struct {
	Cancels    []*placementv1.CancelOperatorRequest
	Transfers  []Transfer
	Moves      []Move
	Migrations []Migration
	// Notes explain to admins why needed changes are blocked.
	Notes []string
}

// Transfer is a planned leadership transfer between two nodes.
type Transfer struct {
	Shard    uint32
	From, To uint64
	Explanation
}

// Move is a planned operator.
type Move struct {
	*placementv1.BeginMoveCommand
	Explanation
}

// Migration is a planned migration.
type Migration struct {
	*placementv1.BeginMigrationCommand
	Explanation
}

// Explanation explains a planned change to admins.
type Explanation struct {
	// Rule is the name of the rule that planned the change.
	Rule string
	// Reason describes the problem. Effect, which may be empty, describes the expected improvement.
	Reason, Effect string
	// Influence is set only for the moves that balance replicas.
	Influence *Influence
}

func (w Explanation) String() string {
	if w.Effect == "" {
		return w.Rule + ": " + w.Reason
	}
	return w.Rule + ": " + w.Reason + "; " + w.Effect
}

// short returns the longest form of the explanation that the map accepts as a reason.
func (w Explanation) short() string {
	for _, s := range []string{w.String(), w.Rule + ": " + w.Reason} {
		if placement.CheckActor("", s) == nil {
			return s
		}
	}
	return w.Rule
}

// formatDuration formats d in whole seconds below a minute and in whole minutes above.
func formatDuration(d time.Duration) string {
	if d < time.Minute {
		return d.Round(time.Second).String()
	}
	return fmt.Sprintf("%dm", int(d.Minutes()))
}
