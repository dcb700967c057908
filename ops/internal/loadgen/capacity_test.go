package loadgen

import "testing"

func TestSustainableRate(t *testing.T) {
	for _, capacity := range []int{0, 1, 300, 999, 1000, 7999, 12_900} {
		got := SustainableRate(1000, func(rate int) bool { return rate <= capacity })
		if got > capacity || got < capacity*7/8 {
			t.Errorf("capacity %d: got %d", capacity, got)
		}
	}
}
