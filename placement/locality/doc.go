// Package locality tracks the regions from which lock names are acquired and suggests home regions that would
// reduce latency.
//
// A gateway records acquire latencies by name prefix (Pins.Prefix) and sends them to the node that served the
// acquires. The node keeps the busiest (prefix, gateway region) pairs in a Window and includes those pairs in its load
// report. Gather sums the reports, Suggest compares candidate home regions, and a Chooser moves automatic pins. Only
// acquires granted without queueing are counted, because queueing time does not depend on the network.
//
// # Invariants
//
//   - LC1. All names counted under one prefix have the same home region, for any set of pins.
//   - LC2. A count never underestimates, and overestimates by at most its error bound (see package sketch).
//     Suggestions use the lower bound.
//   - LC3. A suggestion requires that two round-trip times (RTTs) are known for at least 90% of the acquires: the RTT
//     to the current home region, and the RTT to the suggested region.
//   - LC4. A Chooser moves a pin at most once an hour, and only to a region that was better by MinGain and
//     MinShare at every evaluation for ten minutes. A new Chooser assumes that all pins have just moved.
package locality
