package locality

import (
	"math/bits"
	"time"
)

// Buckets is how many counts a Took has.
const Buckets = 64

// Took says how long acquires took.
type Took struct {
	// Counts are by duration: the first is of those below 256 µs; from there on each
	// doubling is divided into four equal parts, and the last has all from 12.6 s on.
	Counts [Buckets]uint64
	// Sum is what all of them took together.
	Sum time.Duration
}

// shortest is where the second bucket begins, in µs, as a power of two.
const shortest = 8

// BucketOf returns the place of a duration in Counts.
func BucketOf(d time.Duration) int {
	us := uint64(max(d, 0) / time.Microsecond)
	if us < 1<<shortest {
		return 0
	}
	n := bits.Len64(us) - 1 // the doubling, of which the next two bits are the quarter
	return min(1+4*(n-shortest)+int(us>>(n-2)&3), Buckets-1)
}

// from returns the shortest duration of a bucket.
func from(bucket int) time.Duration {
	if bucket == 0 {
		return 0
	}
	doubling, quarter := (bucket-1)/4, (bucket-1)%4
	return time.Duration(4+quarter) << (doubling + shortest - 2) * time.Microsecond
}

// TookOf reads what came over the wire, where trailing zeros are left out.
func TookOf(counts []uint64, us uint64) (t Took) {
	copy(t.Counts[:], counts)
	t.Sum = time.Duration(us) * time.Microsecond
	return t
}

// Trim leaves out trailing zeros.
func Trim(counts []uint64) []uint64 {
	for len(counts) > 0 && counts[len(counts)-1] == 0 {
		counts = counts[:len(counts)-1]
	}
	return counts
}

// Note counts n acquires that took so long each.
func (t *Took) Note(d time.Duration, n uint64) {
	t.Counts[BucketOf(d)] += n
	t.Sum += time.Duration(n) * d
}

// Add adds what another one counted.
func (t *Took) Add(o *Took) {
	for i, n := range o.Counts {
		t.Counts[i] += n
	}
	t.Sum += o.Sum
}

// Total is how many durations were counted.
func (t *Took) Total() (n uint64) {
	for _, c := range t.Counts {
		n += c
	}
	return n
}

// Quantile returns the duration that a share q of all, 0 to 1, did not exceed, to
// about a tenth; 0: nothing was counted.
func (t *Took) Quantile(q float64) time.Duration {
	rank := q * float64(t.Total())
	for i, n := range t.Counts {
		if n == 0 {
			continue
		}
		if rank <= float64(n) {
			begin := from(i)
			return begin + time.Duration(rank/float64(n)*float64(from(i+1)-begin))
		}
		rank -= float64(n)
	}
	return 0
}

// Mean returns the average; 0: nothing was counted.
func (t *Took) Mean() time.Duration {
	return t.Sum / time.Duration(max(t.Total(), 1))
}
