// Package driver is the placement driver, the scheduler that runs on the meta shard's leader. Its logic is in pure
// subpackages: planner decides on changes, executor performs the changes step by step, and controller combines the two
// into a control loop. This package steps the controller on timers, makes the RPCs and map proposals that the
// controller requests, using an [Env], and passes the results back. It also serves the admin RPCs of PlacementService.
//
// Every node has a [Driver]. The Driver is idle unless the node leads the meta shard, and starts a new controller in
// each term. In a balanced cluster its only traffic is one load poll per node per second.
package driver
