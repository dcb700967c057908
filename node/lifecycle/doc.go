// Package lifecycle decides which replicas a node creates, restores, recovers and destroys, given the placement map
// and the contents of the node's disk. Both real nodes and the simulator run the package: storage, workers and the wall
// clock are injected, and it starts no goroutines.
//
// A node persists a map before it acts on that map. If the node crashes between the two steps, it completes the work at
// its next start. Each replica that the map lists on the node is handled according to its kind:
//
//   - A voter must be on disk. If it is missing, its votes are lost and the node must not start.
//   - A learner is created empty by its worker and initialized by a snapshot from the leader.
//   - The bootstrap replica of a new shard is created with an empty state machine, as the only voter.
//   - A recovered replica is built from the snapshot and log of the survivor that it replaces.
//
// A replica that the map does not list is destroyed. It leaves a tombstone, and is never created again.
package lifecycle
