// Package sets tests pools and groups of the Go SDK at their largest stated sizes, and through failovers.
package sets
