// Package failures tests what clients observe when processes, disks or quorums fail, and how a cluster restarts and
// recovers.
package failures
