package load

import (
	"math"
	"math/bits"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/sketch"
	lock "github.com/mortise-lock/mortise/shard"
)

// Buckets is the number of equal parts of a shard's hash range in its load histogram.
const Buckets = 64

// HotNames converts the items of a sketch for a report.
func HotNames(items []sketch.Item) (names []*nodev1.HotName) {
	for _, it := range items {
		names = append(names, &nodev1.HotName{Name: it.Name, Count: it.Count, ErrorBound: it.Error})
	}
	return names
}

// HashRange returns the range that a shard's histogram covers: the smallest one that contains all its selectors.
func HashRange(owned []lock.Selector) (first, last uint64) {
	first = math.MaxUint64
	for _, s := range owned {
		first, last = min(first, s.HashFirst), max(last, s.HashLast)
	}
	return min(first, last), last
}

// BucketOf returns the bucket, in [0, Buckets), of a hash in the range [first, last].
func BucketOf(first, last, hash uint64) int {
	// (hash-first) * Buckets / (last-first+1), in 128 bits.
	size := last - first + 1
	if size == 0 {
		return int(hash >> (64 - 6))
	}
	hi, lo := bits.Mul64(hash-first, Buckets)
	q, _ := bits.Div64(hi, lo, size)
	return int(q)
}

// BucketStart returns the first hash of a bucket. The range [first, last] must have at least Buckets hashes.
func BucketStart(first, last uint64, bucket int) uint64 {
	size := last - first + 1
	if size == 0 {
		return uint64(bucket) << (64 - 6)
	}
	// first + bucket * size / Buckets, rounded up, in 128 bits.
	hi, lo := bits.Mul64(size, uint64(bucket))
	lo, carry := bits.Add64(lo, Buckets-1, 0)
	return first + ((hi+carry)<<(64-6) | lo>>6)
}
