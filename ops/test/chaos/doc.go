// Package chaos injects faults into a cluster of real processes and checks the history that its clients
// record.
//
// Each node and each client host has its own network namespace. The faults are SIGKILL, SIGTERM, SIGSTOP,
// one-way and two-way partitions and failed links, full and nearly full disks, CPU starvation, leadership transfers,
// and the loss of two nodes for so long that the shards reduce their number of replicas. Clients timestamp their events
// (package history) with the machine's monotonic clock, and package checker verifies the merged history.
//
//	make test-system RUN=TestChaos ARGS='-seed 0 -duration 1h -tls'
//
// The tests need root. The seed selects the faults, but real timing makes a run irreproducible, so a failing
// history is saved to a file (-keep).
package chaos
