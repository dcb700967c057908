// Package e2e provides the clients, loads and assertions of the end-to-end tests. It needs Linux.
//
// The tests are in the subdirectories, one for each subject, and call [Main] from TestMain. They run the mortise binary
// as real processes, kill and pause them, and check the behavior that clients observe. Package cluster starts the
// processes. A helper that only one subject needs belongs in that subject's package.
//
// Log lines that begin with "figure: " are measurements. Latency limits are asserted only with -long,
// which runs the tests sequentially and needs an idle machine:
//
//	make test-system RUN=TestHolderKilled ARGS=-long
package e2e
