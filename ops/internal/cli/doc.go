// Package cli is the part of the mortise command line that all commands share: the connection to a cluster, common
// flags, errors and output. The commands are in the subpackages, in files that are named after the commands:
// lockcmd/lock_run.go has "mortise lock run". ops/mortise assembles the commands, and tests the command line as a
// whole.
//
// A command that reads from the cluster is an App.Listing or an App.Query, and a command that changes the cluster is an
// App.Change. Each command calls the generated clients in App, and passes the response to App.Print.
//
// Every command follows these rules:
//
//   - C1. Stdout carries only the result. Progress, warnings and prompts go to stderr.
//   - C2. The output of -o json is stable: fields may be added but never change meaning. The output consists of the
//     API's response messages, so a new field of a message needs no code here. The comment of the function JSON
//     describes the encoding.
//   - C3. Run returns an *Error. Its Kind is the exit code.
//   - C4. Errors end with a suggested next step.
//   - C5. Help begins with an example.
//   - C6. Mutating commands prompt for confirmation unless --yes is set. The exceptions are lock set-limit and lock
//     unset-limit, which end no hold and can be undone.
//   - C7. Long operations run in the cluster and outlive the command; --wait polls for their completion.
package cli
