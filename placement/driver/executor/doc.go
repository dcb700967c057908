// Package executor performs the planner's changes step by step. It is a pure state machine: its inputs are
// the time, the map, load reports and responses, and its outputs are effects: the RPCs and map
// proposals that the caller must perform.
//
// # Usage
//
// The caller (package controller) creates a load.Tracker and an Executor for each term in which its node leads the meta
// shard. It calls Step with the latest applied map when Output.Next is reached, a response arrives or the map
// changes, and passes a new plan from planner.Make about once a second. All calls must come from one goroutine. That
// goroutine must not be a worker's, because one pass over the shards takes tens of milliseconds in the largest
// clusters.
//
// The caller starts each Effect asynchronously and returns its response, under the same ID, in a later Step.
// Responses may be lost: effects are idempotent and are retried after a timeout if still needed.
//
// On step-down the caller discards all this state. The placement driver of the next leader finds the operators and
// migrations in the map, queries the shard leaders and resumes.
//
// # Invariants
//
//   - X1. The map lists every possible group member: a replica is listed before it is added, and unlisted
//     only after the leader reports a stable configuration without that replica.
//   - X2. Each step is derived from the leader's latest response, never from the assumed result of an earlier
//     step.
//   - X3. A step changes at most two voters, promotes only caught-up learners, and leaves a quorum of active
//     voters.
//   - X4. A canceled operator is rolled back if no voter has changed yet, and otherwise completes. An
//     operator is canceled after StallTimeout without progress or OperatorTimeout in total.
//   - X5. While the balancer is paused, the operators that it has started are suspended if they can still be rolled
//     back. The migrations that it has started are suspended if their destination still lacks replicas.
//   - X6. A shard receives names only once it has the voters that placement.DestinationVoters requires, or three voters
//     if no more can be placed.
//   - X7. The executor removes a migration from the map only after the source reports completion. The rule also applies
//     to a migration that was canceled before the map recorded any progress, because an earlier placement driver may
//     have started that migration.
package executor
