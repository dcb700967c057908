package locality

import "time"

// RTTs holds the RTTs between regions. RTTs are symmetric; of several measurements the lowest is kept,
// because it includes the least queueing.
type RTTs map[RegionPair]time.Duration

// RegionPair is an unordered pair of regions, stored with From <= To.
type RegionPair struct{ From, To string }

func pairOf(a, b string) RegionPair { return RegionPair{min(a, b), max(a, b)} }

// Add records a measurement. Zero RTTs and RTTs within a region are ignored.
func (d RTTs) Add(from, to string, rtt time.Duration) {
	w := pairOf(from, to)
	if known := d[w]; from != to && rtt > 0 && (known == 0 || rtt < known) {
		d[w] = rtt
	}
}

// Between returns the RTT between two regions, or false if it is unknown. It is 0 within a region.
func (d RTTs) Between(a, b string) (time.Duration, bool) {
	rtt, ok := d[pairOf(a, b)]
	return rtt, ok || a == b
}
