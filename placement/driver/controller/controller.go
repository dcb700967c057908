// Package controller is the deterministic core of the placement driver, the scheduler that runs on the meta
// shard's leader. It decides when to poll the nodes for their load, runs the planner and the executor,
// removes nodes and changes the home regions of automatic pins.
//
// The controller has no clock and does no I/O. [Controller.Step] returns the RPCs and map proposals to make,
// and the caller makes them and reports their results. In a server that caller is package driver. The simulator
// runs the same controller over its virtual network.
//
// A Controller lives for at most one term of the meta shard's leader. State that must survive a failover is
// in the placement map. Lock requests never depend on the controller.
//
//   - V1. An RPC or proposal ([executor.Effect]) may complete after its controller has been discarded. Every effect is
//     therefore idempotent, and the map and the Raft groups reject stale effects.
//   - V2. A node is removed permanently only if it is decommissioning, the map lists no replica on it, and the node
//     either is down or has reported that it stores no replica.
//   - V3. A node becomes absent only after this controller has polled it without an answer for
//     placement.UrgentRepairAfter, and not while the balancer is paused.
//   - V4. The surplus of a region counts new nodes, which can succeed nodes that go down. The surplus is cleared only
//     after this controller has seen, for placement.SuccessorAge, that the surplus is unchanged and that all nodes of
//     the region are up and ready. A new node therefore still counts as a successor after a failover of the meta shard
//     or a long repair.
package controller

import (
	"slices"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/executor"
	"github.com/mortise-lock/mortise/placement/driver/planner"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/placement/locality"
)

const (
	// RoundInterval is the time between two rounds of polling and planning.
	RoundInterval = time.Second
	// PollTimeout bounds the wait for one node's load report.
	PollTimeout = 2 * time.Second
)

// Controller is the scheduling state of one term. Times are readings of one monotonic clock. Callers may read the
// exported fields but must not modify them. It is not safe for concurrent use.
type Controller struct {
	Term     uint64
	Map      *placementv1.Map
	Loads    *load.Tracker
	Executor *executor.Executor
	// Notes are the planner's latest explanations, for admins, of why needed changes are blocked.
	Notes []string

	lastStep time.Duration

	// Between rounds, Step runs the executor only if results or transfers are queued, the map is newer than
	// executedGeneration, or executorDue has been reached.
	results            []executor.Response
	transfers          []planner.Transfer
	executedGeneration uint64
	executorDue        time.Duration

	polling         map[uint64]bool          // nodes with a poll in flight
	removalProposed map[uint64]time.Duration // when each node's removal was last proposed
	unusedSurplus   map[string]unusedSurplus // by region

	pins    locality.Chooser
	pinsDue time.Duration
}

// Output is the work that results from a Step.
type Output struct {
	// The embedded Output holds the executor's events, the RPCs and proposals that it requests (Effects), and
	// the deadline for the next Step. The caller must pass the result of each Effect to EffectDone.
	executor.Output
	// Proposals are map changes whose results the controller does not need.
	Proposals []Proposal
	// Poll lists the nodes from which to request a load report. Each poll must end in PollDone.
	Poll []uint64
}

// Proposal is a map change, with the event texts for its success and its failure.
type Proposal struct {
	Command           placement.Command
	Succeeded, Failed string
}

// New returns the controller for a term.
func New(term uint64, now time.Duration) *Controller {
	return &Controller{
		Term: term, Loads: load.NewTracker(now), Executor: executor.New(),
		lastStep: now, polling: map[uint64]bool{}, removalProposed: map[uint64]time.Duration{},
	}
}

// Stale reports whether c must be discarded. term is the term in which the node leads the meta shard, or 0. A
// controller is also stale after a process pause: it has missed reports and would consider healthy nodes down.
func (c *Controller) Stale(term uint64, now time.Duration) bool {
	return term != c.Term || now-c.lastStep >= load.ReportTimeout
}

// SetMap adopts m if it is newer than the current map.
func (c *Controller) SetMap(m *placementv1.Map) {
	if m.GetGeneration() > c.Map.GetGeneration() {
		c.Map = m
		c.Loads.Forget(m)
	}
}

// Step advances the controller. If round is true, it also polls the nodes and runs the planner; pass true on
// the first call and then every RoundInterval. Call Step with round false after a map change, EffectDone or
// AddTransfers, and when Output.Next is reached. unixMS is wall-clock time, for display only.
func (c *Controller) Step(now time.Duration, unixMS uint64, m *placementv1.Map, round bool) (out Output) {
	c.lastStep = now
	c.SetMap(m)
	var plan planner.Plan
	if round {
		c.Loads.Expect(now, c.Map)
		plan = planner.Make(c.Executor.ClusterState(now, c.Map, c.Loads))
		c.Notes = plan.Notes
		out.Proposals = slices.Concat(c.removeEmptyNodes(now), c.clearUnusedSurplus(now), c.moveAutomaticPins(now))
		for _, n := range c.Map.Nodes {
			if !c.polling[n.Id] {
				c.polling[n.Id], out.Poll = true, append(out.Poll, n.Id)
			}
		}
	} else if c.executedGeneration == c.Map.Generation && len(c.results) == 0 && len(c.transfers) == 0 &&
		now < c.executorDue {
		out.Next = c.executorDue
		return out
	}
	plan.Transfers = append(plan.Transfers, c.transfers...)
	out.Output = c.Executor.Step(executor.Input{
		Now: now, Map: c.Map, Loads: c.Loads, Responses: c.results, Plan: plan, UnixMS: unixMS,
	})
	c.results, c.transfers, c.executedGeneration, c.executorDue = nil, nil, c.Map.Generation, out.Next
	return out
}

// EffectDone queues the result of an RPC or proposal from Output.Effects for the next Step.
func (c *Controller) EffectDone(result executor.Response) { c.results = append(c.results, result) }

// AddTransfers queues leadership transfers that an admin requested for the next Step.
func (c *Controller) AddTransfers(transfers []planner.Transfer) {
	c.transfers = append(c.transfers, transfers...)
}

// PollDone ends a poll. The report is nil if the poll failed or timed out. It is ignored if it carries a different node
// ID than the one polled, or if its node is no longer in the map.
func (c *Controller) PollDone(now time.Duration, node uint64, report *nodev1.LoadResponse) {
	delete(c.polling, node)
	if report.GetNode() == node && placement.NodeByID(c.Map, node) != nil {
		c.Loads.Add(now, report)
	}
}
