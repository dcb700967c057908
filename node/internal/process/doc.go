// Package process has what all components of a node share: the configuration, the clock, the lifetime of their
// goroutines, and the flags that say whether the node is stopping or has failed.
package process
