// Package checker verifies the safety and liveness of a recorded run (package history). The simulator and the
// chaos test use it.
//
// A belief is an interval in which a client acts as the holder of a lock. A hold is the server's side of the
// same grant, which the checker can only infer. README.md maps each promise to its checks.
package checker
