// Package conformance tests the Go, Python and TypeScript SDKs as real processes. TestConformance injects faults and
// passes the history to package checker. TestLinks requires that the SDKs keep their locks while one network link
// drops all packets. TestSDKs runs each SDK's own tests and the program of its guide.
// TestRenewals checks that the cost of renewals does not depend on the number of locks.
//
// # Drivers
//
// A driver is a program that wraps one client. Its arguments are the client name, the TTL in milliseconds, and the
// host:port of each gateway. It reads commands from stdin and writes events to stdout, as lines of JSON, and closes the
// client at the end of the input. Acquires run concurrently.
//
//	{"id":1,"op":"acquire","name":"job","mode":"counted","limit":2,"timeout_ms":500,"signal":false}
//	{"id":1,"op":"release"}
//
// Every event has "id", "event", and "at_us", which is CLOCK_MONOTONIC in microseconds. A non-empty "error" fails the
// test. An acquire yields either the first of these events, or the other three in order:
//
//	abandoned  The acquire was not granted within timeout_ms.
//	granted    The acquire returned "token".
//	ended      The client stopped acting as holder, after a loss or the release command. With "signal", at_us is the
//	           time of that notification. Otherwise the driver checks the grant's validity every 10 ms, and at_us is
//	           the time before the last check that succeeded.
//	released   The SDK's release returned. It was "confirmed" by the service, or reported the grant as "lost".
package conformance
