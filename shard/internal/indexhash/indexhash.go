// Package indexhash provides the hash functions of a shard's in-memory indexes.
//
// Clients choose lock names and acquire IDs, and can choose which fencing tokens to keep. With a publicly known hash
// function, a client could choose values whose hashes collide, and every replica would need quadratic time to apply its
// log. Each replica therefore has a random key, like a Go map. The key determines only the layout of an index, which is
// never observable (invariant 9 of package shard), so replicas with different keys have the same state.
package indexhash

import "hash/maphash"

// Key selects a hash function. It must not be stored or sent.
type Key struct{ seed maphash.Seed }

// New returns a random Key.
func New() Key { return Key{maphash.MakeSeed()} }

// String hashes a string.
func (k Key) String(s string) uint32 { return uint32(maphash.String(k.seed, s)) }

// Bytes hashes a byte slice.
func (k Key) Bytes(b []byte) uint32 { return uint32(maphash.Bytes(k.seed, b)) }

// Uint64 hashes an integer.
func (k Key) Uint64(x uint64) uint32 { return uint32(maphash.Comparable(k.seed, x)) }
