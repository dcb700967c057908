// Package loadgen generates load on a running cluster through the Go SDK or the HTTP API, or on another lock service
// through a Dialer. It implements `mortise bench`, and is the load generator of `make bench`.
//
// A Fleet spreads its clients over several load processes, so that one Go runtime's scheduler and garbage collector
// do not dominate the measurement. Each process runs Serve and answers one JSON request at a time on its standard
// input and output. It closes its sessions and exits when its input ends, so it does not outlive a killed parent.
// A process can run on another host, behind a command such as ssh. The hosts' clocks need not agree, because the
// protocol carries only durations and no timestamps.
//
// Memory use is independent of a run's length and of the cluster's speed: latencies go into fixed-size histograms, and
// the number of acquire-release pairs in flight is capped. The package knows only the public API of the cluster.
package loadgen
