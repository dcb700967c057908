package locality

import "time"

// Distances are round trips between regions. A way is as long in both directions
// together whoever measures it: where only one of two regions did, that counts for
// both, and else the shorter one, which had fewer queues on its way.
type Distances map[Way]time.Duration

// Way is between two regions; From comes first in the alphabet.
type Way struct{ From, To string }

func wayOf(a, b string) Way { return Way{min(a, b), max(a, b)} }

// Add takes in what one region measured; 0, which is no distance, and a region's way
// to itself are ignored.
func (d Distances) Add(from, to string, trip time.Duration) {
	w := wayOf(from, to)
	if known := d[w]; from != to && trip > 0 && (known == 0 || trip < known) {
		d[w] = trip
	}
}

// Between returns the round trip between two regions, which is 0 within one; false:
// nobody measured it.
func (d Distances) Between(a, b string) (time.Duration, bool) {
	trip, ok := d[wayOf(a, b)]
	return trip, ok || a == b
}
