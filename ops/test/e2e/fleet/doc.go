// Package fleet tests scale, overload and the cost of an idle cluster. The scenarios of ops/test/SCENARIOS.md need
// the whole machine, so they run only with -fleet.
package fleet
