// Package planner decides which changes of a cluster are due: which replicas
// should move, and who should lead what. Make is a function of a Picture of the
// cluster; it must not know how a change is carried out (placement/executor does
// that) and keeps nothing from one call to the next.
//
// The driver, which runs on the leader of the meta shard, calls Make about once a
// second with a Picture that Executor.Picture makes, and hands the Plan to
// Executor.Step. A dry run is a call of Make whose result is printed.
//
// # Rules, in order of rank
//
//	overtaken  cancels operators whose target drains, leaves or died, or whose shard
//	           has no leader
//	drain      takes leaderships off nodes that drain or leave
//	home       brings the meta shard's leadership to its region
//	found      gives a new shard its replicas before it gets names
//	rehome     brings names to the region that their pin says
//	repair     replaces replicas of nodes that have been dead for ReplaceAfter
//	leave      moves replicas off nodes that are being decommissioned
//	resize     gives shards more replicas when the cluster grew, or fewer
//	spread     moves replicas out of zones that hold more than can be lost
//	balance    evens out replicas, and leaderships by load
//	heat       splits shards that are still too hot, gives a name that makes most of
//	           one's work a shard of its own, and merges what was divided when it is cold
//	size       splits shards that are too large to snapshot and move quickly
//
// A shard has one change at a time, and the highest rule has the first choice.
//
// # Invariants
//
//	B1. Every move passes the rules of placement.BeginMove on the same map.
//	B2. Nothing is planned from silence alone before a new driver has listened for as
//	    long as a node must be silent to count as dead. Members change for other
//	    reasons only after every node reported, or had a minute to; load is evened
//	    out between nodes that have been there for a minute, and longer if they come
//	    and go.
//	B3. Balancing a shard is followed by a rest of that shard, and has to leave the
//	    busier of the two nodes with clearly less, on all time scales. So a steady load
//	    comes to rest, load that alternates within minutes moves nothing after a while,
//	    and one that alternates more slowly moves a shard once per rest. Only leadership
//	    may follow a replica at once: else a new node would lead nothing.
//	B4. What is in flight counts as done.
//	B5. Leadership goes only to a voter whose node is heard, ready and active, and
//	    which the shard's leader calls fit; after a failure, not to the same one
//	    for a while.
//	B6. While the cluster is paused, only drain, home and overtaken act, and found and
//	    rehome for what people asked for.
//	B7. Shards that take part in a migration are left alone, but for what drain, repair,
//	    leave and found do. After it, heat leaves them alone until their averages speak
//	    of what they have now.
//	B8. Names change their region only to go where their pin says: heat divides, isolates
//	    and merges within one.
//	B9. Only a shard that was made for a migration is merged by the cluster itself, after
//	    it was cold for ten minutes, and only with one that is then far from being
//	    divided. So a load that comes and goes costs its names two moves in that time
//	    at most.
//	B10. A shard is split for load only if another node has spare capacity for a part of
//	    it and a leader transfer would not do.
//	B11. Balancing adds no load to an overloaded node, and no optional migration of its
//	    shards starts. Isolating a contended name is not optional.
package planner
