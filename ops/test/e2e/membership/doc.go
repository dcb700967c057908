// Package membership tests changes to a running cluster: adding, stopping, replacing, restoring and upgrading nodes,
// and moving replicas and locks between them.
package membership
