// Package e2e runs the mortise binary as real processes, kills and pauses them, and checks the behavior that
// clients observe through the SDK, HTTP, gRPC reflection and the CLI. Package cluster starts the processes.
//
// Multi-region tests use package wan. They need root and are skipped without it.
//
// Log lines that begin with "figure: " are measurements, which `make e2e` prints. Latency limits are asserted only
// with -long, which runs the tests sequentially and needs an idle machine:
//
//	go test ./ops/test/e2e -timeout 180m -args -long
package e2e
