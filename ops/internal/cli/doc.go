// Package cli implements the mortise command line. Files are named after command groups: lock_run.go has
// "mortise lock run".
//
// Every command follows these rules:
//
//   - C1. Stdout carries only the result. Progress, warnings and prompts go to stderr.
//   - C2. The output of -o json is stable: fields may be added but never change meaning. Durations are
//     numbers with the unit in the key, and times are RFC 3339.
//   - C3. Commands return an *Error. Only package main maps its Kind to an exit code.
//   - C4. Errors end with a suggested next step.
//   - C5. Help begins with an example.
//   - C6. Mutating commands prompt for confirmation unless --yes is set.
//   - C7. Long operations run in the cluster and outlive the command; --wait polls for their completion.
package cli
