package locality

import (
	"math/bits"
	"time"
)

// Buckets is the number of buckets in a latency histogram.
const Buckets = 64

// Histogram is a log-linear histogram of acquire latencies.
type Histogram struct {
	// Counts[0] covers latencies below 256 µs. Above that, each power of two has four equal buckets. The last
	// bucket covers 12.6 s and more.
	Counts [Buckets]uint64
	// Sum is the sum of all latencies.
	Sum time.Duration
}

// minExponent is log2 of the first bucket's upper bound in µs.
const minExponent = 8

// BucketOf returns the index in Counts for d.
func BucketOf(d time.Duration) int {
	us := uint64(max(d, 0) / time.Microsecond)
	if us < 1<<minExponent {
		return 0
	}
	n := bits.Len64(us) - 1 // the exponent; the next two bits select the quarter
	return min(1+4*(n-minExponent)+int(us>>(n-2)&3), Buckets-1)
}

// bucketStart returns the lower bound of a bucket.
func bucketStart(bucket int) time.Duration {
	if bucket == 0 {
		return 0
	}
	doubling, quarter := (bucket-1)/4, (bucket-1)%4
	return time.Duration(4+quarter) << (doubling + minExponent - 2) * time.Microsecond
}

// HistogramOf decodes a histogram from its counts, which may omit trailing zeros, and its sum in µs.
func HistogramOf(counts []uint64, us uint64) (t Histogram) {
	copy(t.Counts[:], counts)
	t.Sum = time.Duration(us) * time.Microsecond
	return t
}

// Trim returns counts without trailing zeros.
func Trim(counts []uint64) []uint64 {
	for len(counts) > 0 && counts[len(counts)-1] == 0 {
		counts = counts[:len(counts)-1]
	}
	return counts
}

// Observe records n acquires with latency d.
func (t *Histogram) Observe(d time.Duration, n uint64) {
	t.Counts[BucketOf(d)] += n
	t.Sum += time.Duration(n) * d
}

// Add merges o into t.
func (t *Histogram) Add(o *Histogram) {
	for i, n := range o.Counts {
		t.Counts[i] += n
	}
	t.Sum += o.Sum
}

// Total returns the number of samples.
func (t *Histogram) Total() (n uint64) {
	for _, c := range t.Counts {
		n += c
	}
	return n
}

// Quantile returns the q-quantile, for q in [0, 1], to about 10%. It returns 0 if there are no samples.
func (t *Histogram) Quantile(q float64) time.Duration {
	rank := q * float64(t.Total())
	for i, n := range t.Counts {
		if n == 0 {
			continue
		}
		if rank <= float64(n) {
			begin := bucketStart(i)
			return begin + time.Duration(rank/float64(n)*float64(bucketStart(i+1)-begin))
		}
		rank -= float64(n)
	}
	return 0
}

// Mean returns the mean latency, or 0 if there are no samples.
func (t *Histogram) Mean() time.Duration {
	return t.Sum / time.Duration(max(t.Total(), 1))
}
