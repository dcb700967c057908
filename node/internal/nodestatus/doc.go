// Package nodestatus describes a node: its readiness, its status for admins, its load report for the placement driver,
// and its metrics, which docs/reference/metrics.md lists. It changes nothing in the components that it reads.
package nodestatus
