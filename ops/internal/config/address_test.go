package config

import (
	"strings"
	"testing"
)

func TestHostLength(t *testing.T) {
	longest := strings.Repeat(strings.Repeat("a", 63)+".", 3) + strings.Repeat("a", 61)
	for host, want := range map[string]bool{longest: true, longest + "a": false} {
		if got := new(loader).checkAddress("advertise", "advertise", host+":7422"); got != want {
			t.Errorf("a host of %d characters: got valid %v, want %v", len(host), got, want)
		}
	}
}
