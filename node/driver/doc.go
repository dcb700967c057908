// Package driver lets a cluster place its shards: it runs placement/planner and
// placement/executor on the node that leads the meta shard, feeds them what nodes
// report, carries out what they ask for, and answers operators. It decides
// nothing itself, and must not know how nodes are reached: Env does that.
//
// # Life
//
// Every node has a Driver. It is idle until its node leads the meta shard and
// begins an office for each term in which it does, with a fresh tracker and
// executor. What is to outlive an office is in the placement map: the next
// one finds it there.
//
// Once a second an office asks every node of the map for its load, and plans.
// That is all that happens in a cluster at rest. Locks never depend on it.
//
//	V1. What an office began may end after it. Each effect is idempotent, and the
//	    map and the groups reject what has been overtaken.
//	V2. A node leaves the map only when it is decommissioned, the map lists no
//	    replica on it, and it said that it has none, or is silent.
package driver
