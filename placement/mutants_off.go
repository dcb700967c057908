//go:build !mutants

package placement

// mutantGreedyPin is a known bug that test builds can switch on, to prove that the
// simulator finds it (ops/test/sim): a pin speaks for the names of longer ones, too.
const mutantGreedyPin = false
