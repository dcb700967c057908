// Package peertable holds everything that a gateway or node knows about the nodes of its cluster:
//
//   - the path on which it reaches each node, which is direct or leads through another node, a relay (paths.go);
//   - which probes each node has missed, and the state that the node reports in its answers to probes. A [View]
//     combines the misses and the states, and is the failure detector with which followers judge their leaders
//     (view.go);
//   - whether each link has worked for long enough that a quorum can rely on the link (standing.go);
//   - further evidence about each link, mainly for diagnosis (links.go).
//
// The package uses no clock or I/O. The caller calls [Table.Tick] every ProbeInterval, sends the probes, and reports
// the probes that were answered. Each such tick starts a round. Decisions count rounds instead of elapsed time. If the
// caller's process pauses, each node therefore misses at most one round, and no recorded state expires during the
// pause.
//
// As in SWIM (Das, Gupta and Motivala, 2002), a node that misses a probe is probed through a few other nodes. A path is
// replaced only by another path that has answered sooner, never because of a timeout. A node that is dead, paused or
// overloaded is equally late on all paths, and therefore keeps its path. See docs/internals/handover.md.
//
// The comparison of paths needs no estimate of the round-trip time, and also bypasses a link that is a whole round
// slower than a relay. Gossip is not relayed, because it has its own indirect probes.
package peertable
