// Package mutants verifies that the simulator detects known bugs (`make test-suite SUITE=mutants`).
//
// Each file in testdata is one mutant. It has a description followed by hunks:
//
//	The leader acknowledges a renewal without a ReadIndex round.
//
//	seed: 17
//
//	@ path/from/the/root.go
//	- text that occurs exactly once in the file, ignoring differences in white space
//	+ its replacement, in which MUTANT is true while this mutant is under test
//
// A hunk without "-" lines appends to the file. The line "seed:" records a seed that detects the mutant. A change of
// the code gives that seed another schedule, so the test searches for a new seed if the recorded seed passes. To save
// the new seeds, run
//
//	make test-system RUN=TestMutants ARGS=-record
//
// A line "faults: TEXT" restricts the search to seeds that inject a fault with TEXT in its name, or that run with the
// reduced limits named TEXT (the simulator's flag -with). A line "test: PACKAGE NAME" runs the named test instead of
// seeds. It is meant for a bug that timeouts or a second safeguard hide in nearly all random runs.
// With -short, as in the gate, only the mutants with the line "short: true" run.
//
// All mutants are compiled together with `go test -overlay`, so the source tree is never modified, and a replacement
// must behave like the original while MUTANT is false.
package mutants
