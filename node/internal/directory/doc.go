// Package directory finds the other nodes and calls them. It resolves the nodes' addresses, forwards calls to the meta
// shard's leader, and reports why a server cannot join or exits.
package directory
