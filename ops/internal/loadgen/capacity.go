package loadgen

// Sustained reports whether rejections, failures and drops together stayed below 1% of the offered operations.
func (c Counts) Sustained() bool { return (c.Rejections+c.Failed+c.Dropped)*100 < c.Offered }

// SustainableRate returns the highest rate for which try succeeds, to within an eighth, or 0 if there is
// none. It doubles the initial rate, which must be positive, until an attempt fails, and then bisects.
func SustainableRate(first int, try func(rate int) bool) int {
	low, high := 0, first
	for try(high) {
		low, high = high, 2*high
	}
	for high-low > max(1, high/8) {
		if mid := (low + high) / 2; try(mid) {
			low = mid
		} else {
			high = mid
		}
	}
	return low
}
