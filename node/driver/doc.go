// Package driver runs the placement driver on the node that leads the meta shard. It wraps placement/controller with
// timers and goroutines, executes the controller's effects through an Env, and serves the admin RPCs of
// PlacementService.
//
// Every node has a Driver. It is idle unless the node leads the meta shard, and starts a new controller in each term.
// In a balanced cluster its only traffic is one load poll per node and second.
package driver
