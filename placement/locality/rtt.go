package locality

import "time"

// Distances holds the RTTs between regions. RTTs are symmetric; of several measurements the lowest is kept,
// because it includes the least queueing.
type Distances map[Way]time.Duration

// Way is an unordered pair of regions, stored with From <= To.
type Way struct{ From, To string }

func wayOf(a, b string) Way { return Way{min(a, b), max(a, b)} }

// Add records a measurement. Zero RTTs and RTTs within a region are ignored.
func (d Distances) Add(from, to string, trip time.Duration) {
	w := wayOf(from, to)
	if known := d[w]; from != to && trip > 0 && (known == 0 || trip < known) {
		d[w] = trip
	}
}

// Between returns the RTT between two regions, or false if it is unknown. It is 0 within a region.
func (d Distances) Between(a, b string) (time.Duration, bool) {
	trip, ok := d[wayOf(a, b)]
	return trip, ok || a == b
}
