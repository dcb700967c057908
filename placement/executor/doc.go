// Package executor carries out what placement/planner decided, step by step. It
// is a function of time, the map, what nodes report and the answers to its
// earlier effects; it must not know clocks, networks or the log.
//
// # What the driver does
//
// One driver runs, on the leader of the meta shard, with a new load.Tracker and a
// new Executor for each term in which it leads. About once a second, and when
// Output.Next has come, an answer has arrived or the map has changed:
//
//	tracker.Add(now, report)                            // for each report
//	tracker.Forget(m)                                   // when the map has changed
//	plan := planner.Make(ex.Picture(now, m, tracker))   // once a second
//	out := ex.Step(Input{now, m, tracker, answers, plan})
//
// m is the newest map that has applied at this node. Each of out.Effects is then
// begun, without waiting for it, and answered with an Answer of its ID, or never:
// effects are idempotent, and what is not answered in time is asked for again
// where it still makes sense.
//
//   - Propose: propose the command in the meta shard. What came of it shows in the
//     map; the answer says only that it was applied or rejected.
//   - SetMembers: send the wish to Node, which leads the shard as far as is known. No
//     members: a question, which the leader rejects and answers all the same
//     with the members that it has.
//   - Transfer: ask Node to hand its leadership to To, and answer when that happened
//     or failed.
//   - DriveMigration: send the migration, as it is in the map, to Node, which leads its source
//     as far as is known, and answer with how far that is.
//
// All of this belongs on one goroutine, which is not the worker's: a pass takes tens of
// milliseconds in the largest clusters.
//
// A driver that loses its leadership throws both away. Nothing needs to be handed
// over: the next one finds the operators and migrations in the map, asks the groups how
// far they are, and goes on from there.
//
// # Invariants
//
//	X1. No group is asked for a change that the map does not cover: what comes is
//	    listed before, and what left is dropped only after the group answered that
//	    it is settled without it.
//	X2. Each step follows from the group's own answer, never from what an earlier step
//	    should have done.
//	X3. At most two voters change per step, only a caught-up learner comes,
//	    and the voters of a wish have a majority that is up.
//	X4. Until a voter changed, an operator can be called off; from then on it is
//	    carried to its end. What gets nowhere is called off after CatchUpStall, or
//	    CatchUpLimit in any case.
//	X5. While the cluster is paused, its own operators stand still where they can be
//	    called off, and its migrations where their destination still lacks replicas.
//	X6. Names go to a shard only when it has as many voters as the one that has them, or
//	    three if there is no place for more.
//	X7. A migration leaves the map when its source says that it is over, and in no other
//	    way, also if it is called off before anything moved: an earlier driver may
//	    have let it begin.
package executor
