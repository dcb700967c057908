// Package sim is a deterministic simulator. It runs a Mortise cluster and its clients on one goroutine in
// virtual time, injects faults, and checks the guarantees P1 to P9 of docs/use/guarantees.md.
//
// The state machine, Raft workers, replica lifecycle, placement controller, gateway core and SDK core are
// production code. Clocks, network, disks, processes and the goroutines around those cores are modelled.
//
// README.md explains how to run seeds, debug a failure and write a scenario.
package sim
