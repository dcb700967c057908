package executor

import (
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/planner"
	"github.com/mortise-lock/mortise/placement/load"
	"google.golang.org/grpc/status"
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
	Events []*placementv1.PlacementEvent
	// Next is the latest time at which to call Step again.
	Next time.Duration
}

// Effect is an RPC or a map proposal that the caller must perform for the executor. Exactly one of Propose and the
// requests is set.
type Effect struct {
	ID uint64
	// Propose is a command to propose to the meta shard.
	Propose placement.Command
	// Node receives the request. It is the presumed leader of the shard or, for DriveMigration, of the
	// [placement.LeadingShard].
	Node           uint64
	SetMembers     *nodev1.SetMembersRequest
	Transfer       *placementv1.TransferLeaderRequest
	DriveMigration *nodev1.DriveMigrationRequest
}

// Response is the result of the [Effect] with the same ID.
type Response struct {
	ID uint64
	// Err describes the failure, or is empty on success. A request that failed may still have been applied.
	Err string
	// Leader is a leader hint from a node that is not the leader, or 0.
	Leader uint64
	// Group is the result of a SetMembers request.
	Group *nodev1.SetMembersResponse
	// Migration is the result of a DriveMigration request.
	Migration *nodev1.DriveMigrationResponse
}

// WithError returns r if err is nil, and otherwise the response of an effect that failed with that gRPC error.
func (r Response) WithError(err error) Response {
	if err != nil {
		return Response{ID: r.ID, Err: status.Convert(err).Message(), Leader: nodev1.HintedLeader(err)}
	}
	return r
}
