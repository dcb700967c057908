package load

import (
	"math/bits"
	"time"

	"github.com/mortise-lock/mortise/placement/locality"
	"github.com/mortise-lock/mortise/placement/sketch"
)

// Buckets is how many equal parts of a shard's hash range are counted apart.
const Buckets = 64

// Counters only rise while a process runs.
type Counters struct {
	// Commands are applied commands of all kinds; Bytes what was written to logs.
	// Leaders alone count Acquires, and Waits: those of them that had to queue.
	Commands, Acquires, Waits, Bytes uint64
}

// Report is what one node says of itself.
type Report struct {
	Node uint64
	// Process is a number that is another one after each start of the node.
	Process uint64
	// Clock is the time since that start when the counters were read, so that
	// delays on the way change no rate.
	Clock time.Duration
	// MapGeneration is that of the newest map that the node follows.
	MapGeneration uint64
	// NotReady is why the node can take no work over; empty if it can.
	NotReady string
	// Overloaded is true if the node rejected requests for a capacity limit since its previous report.
	Overloaded bool
	// Total counts what the node did as a leader and as a follower.
	Total Counters
	// Leads has every shard that the node leads, without exception: what is missing
	// here is not led by it.
	Leads []ShardReport
	// Callers are those that gateways told it of. Distances are round trips between the
	// node and gateways, by their region.
	Callers   locality.Report
	Distances map[string]time.Duration
}

// ShardReport is what a leader says of its shard.
type ShardReport struct {
	Shard uint32
	// Term in which the node leads.
	Term uint64
	Counters
	// Histogram counts acquires by BucketOf their names, Buckets of them; nil: not
	// reported, as for shards that do nothing.
	Histogram []uint64
	Busy
	// Unfit are the nodes whose replicas could not take over now: silent, far
	// behind, or in need of a snapshot. Learners are not among them.
	Unfit []uint64
	// Unsettled is set while the group's configuration is not what the map lists: a
	// joint one, or one with other members.
	Unsettled bool
	// OverBelow: migrations and assignments with lower ids are over for the shard.
	OverBelow uint64
	// Holds is the number of holds in the shard.
	Holds uint64
}

// Busy has the names that were asked for most.
type Busy struct {
	// Busiest are names with their acquires in the last Window, in which all names
	// together had Counted.
	Busiest []sketch.Item
	Window  time.Duration
	Counted uint64
}

// BucketOf returns the part of the hash range [first, last] in which a hash of
// that range lies, from 0 to Buckets-1.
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

// BucketStart returns the first hash of a part of the hash range [first, last], which
// has at least Buckets hashes.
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
