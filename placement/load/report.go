package load

import (
	"math/bits"
	"time"

	"github.com/mortise-lock/mortise/placement/locality"
	"github.com/mortise-lock/mortise/placement/sketch"
)

// Buckets is the number of equal parts of a shard's hash range in its load histogram.
const Buckets = 64

// Counters are cumulative over the lifetime of a process.
type Counters struct {
	// Commands counts applied commands, and Bytes the bytes written to Raft logs. Acquires counts all
	// acquires, and Waits those that had to queue; only leaders count these two.
	Commands, Acquires, Waits, Bytes uint64
}

// Report is a node's periodic load report, which also serves as its heartbeat.
type Report struct {
	Node uint64
	// Process identifies the node's process. It changes each time the node restarts.
	Process uint64
	// Clock is the process's uptime when the counters were read. Rates use it so that network delay cannot
	// distort them.
	Clock time.Duration
	// MapGeneration is the generation of the node's current map.
	MapGeneration uint64
	// NotReady is the reason that the node cannot accept replicas or leaders, or empty.
	NotReady string
	// Overloaded is true if the node rejected requests for a capacity limit since its previous report.
	Overloaded bool
	// Total counts the node's work as both leader and follower.
	Total Counters
	// Leads must list every shard that the node leads. Omitting a shard means that the node no longer leads
	// it.
	Leads []ShardReport
	// Callers holds the recent acquire counts that gateways reported, by name prefix and gateway region.
	Callers locality.Report
	// RTTs holds the round-trip times between this node and gateways, by gateway region.
	RTTs map[string]time.Duration
}

// ShardReport is a leader's report on its shard.
type ShardReport struct {
	Shard uint32
	// Term in which the node leads.
	Term uint64
	Counters
	// Histogram counts acquires by hash bucket (see [BucketOf]). It has [Buckets] elements, or is nil for an
	// idle shard.
	Histogram []uint64
	Busy
	// Ineligible lists the nodes whose voters cannot take leadership because they are inactive, lag or need a
	// snapshot.
	Ineligible []uint64
	// PendingConfChange is set while the group's configuration is joint or differs from the map.
	PendingConfChange bool
	// CompletedBelow is a watermark: the shard has completed all migrations and assignments with lower IDs.
	CompletedBelow uint64
	// Holds is the number of holds in the shard.
	Holds uint64
}

// Busy lists a shard's most frequently acquired names.
type Busy struct {
	// Busiest holds the estimated acquire counts of the most acquired names.
	Busiest []sketch.Item
	// Window is the length of the recent period in which the acquires were counted.
	Window time.Duration
	// Counted is the number of acquires of all names in that period.
	Counted uint64
	// Details describes those of the busiest names that have been busy since an earlier report.
	Details map[string]NameDetail
}

// NameDetail describes the recent use of a busy lock.
type NameDetail struct {
	// BusiestClient is the client name with the most acquires.
	BusiestClient string
	// MeanWait is the mean duration of the waits that ended.
	MeanWait time.Duration
	// RejectedRate is the number of acquires per second that the lock's quota rejected.
	RejectedRate float64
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
