// Package peertable holds all that a gateway or node knows about the nodes of its cluster:
//
//   - the path on which it reaches each node, which is direct or leads through another node, a relay (paths.go);
//   - which probes each node has missed, and the state that its answers carry. A [View] of both is the failure detector
//     with which followers judge their leaders (view.go);
//   - whether each link has been well for long enough that a quorum can count on it (standing.go);
//   - evidence about each link that only diagnosis uses (links.go).
//
// The package uses no clock or I/O. The caller calls [Table.Tick] every ProbeInterval, sends the probes, and reports
// those that were answered. Decisions count rounds instead of time, so a pause of the caller costs a node at most one
// round, and expires nothing.
//
// As in SWIM (Das, Gupta and Motivala, 2002), a node that misses a probe is probed through a few others. A path is
// replaced only by one that has answered sooner, never because of a timeout. A node that is dead, paused or overloaded
// is equally late on all paths, and therefore keeps its path. See docs/internals/failed-links.md and handover.md.
package peertable
