package mortise

import (
	"crypto/rand"
	"encoding/binary"
	mathrand "math/rand/v2"
	"slices"
)

// freshRandom returns a number that differs between copies of the process. The state of package math/rand would be
// copied with the process.
func freshRandom() uint64 {
	var b [8]byte
	rand.Read(b[:])
	return binary.LittleEndian.Uint64(b[:])
}

// shuffled returns the numbers below n that keep accepts, in random order.
func shuffled(n int, keep func(int) bool) []int {
	return slices.DeleteFunc(mathrand.Perm(n), func(i int) bool { return !keep(i) })
}
