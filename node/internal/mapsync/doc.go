// Package mapsync keeps a node and the placement map in agreement. A Follower applies each new map to the node, a
// Proposer commits changes on the meta shard's leader, and an AddressReporter corrects the node's own entry in the map.
// Each map is written to disk before the workers act on it.
package mapsync
