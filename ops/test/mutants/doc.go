// Package mutants verifies that the simulator detects known bugs (`make sim-mutants`).
//
// Each file in testdata is one mutant. It has a description followed by hunks:
//
//	The leader acknowledges a renewal without a ReadIndex round.
//
//	@ path/from/the/root.go
//	- text that occurs exactly once in the file, ignoring differences in white space
//	+ its replacement, in which MUTANT is true while this mutant is under test
//
// A hunk without "-" lines appends to the file. A line "faults: TEXT" restricts the search to seeds that inject a
// fault with TEXT in its name, or have such reduced limits (the simulator's flag -with). A line "test: PACKAGE NAME"
// replaces the search by that test, for a bug that timeouts or a second safeguard hide in nearly all random runs. All
// mutants are compiled together with `go test -overlay`, so the source tree is never modified, and a replacement must
// behave like the original while MUTANT is false.
package mutants
