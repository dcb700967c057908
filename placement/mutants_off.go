//go:build !mutants

package placement

// mutantGreedyPin is a deliberate bug that the simulator must detect: a pin also claims the names of pins
// with longer prefixes.
const mutantGreedyPin = false
