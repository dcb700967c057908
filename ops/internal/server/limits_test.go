package server

import (
	"testing"

	"github.com/mortise-lock/mortise/ops/internal/config"
)

func TestConnectionsLeaveRoomForSessions(t *testing.T) {
	for _, tc := range []struct {
		setting, memoryMiB, descriptors, want int
	}{
		{0, 64 << 10, 1 << 20, 20_000},
		{0, 1024, 1 << 20, 2048},
		{0, 64 << 10, 65_536, 12_800},
		{0, 128, 1024, 106},
		{5000, 1024, 1 << 20, 5000},
	} {
		c := &config.Loaded{Config: config.Default()}
		if tc.setting > 0 {
			c.Limits.Sessions, c.Origin = tc.setting, map[string]string{"limits.sessions": "--set"}
		}
		memory, conns := int64(tc.memoryMiB)<<20, divideDescriptors(tc.descriptors)
		l := gatewayLimits(c, memory, 64, conns)
		identified := conns.fitMemory(memory, l).client*15/16 - 1
		if l.Sessions != tc.want || identified < l.Streams() {
			t.Errorf("%+v: %d sessions, and %d connections for %d streams", tc, l.Sessions, identified, l.Streams())
		}
	}
}

// Few cores lower the default limit, but leave the connections for the sessions of a failed gateway.
func TestSessionsFollowCPU(t *testing.T) {
	const memory = 64 << 30
	conns := divideDescriptors(65_536)
	for cores, want := range map[float64]int{0.15: 300, 1: 2000, 2: 4000} {
		c := &config.Loaded{Config: config.Default()}
		l := gatewayLimits(c, memory, cores, conns)
		if left := conns.fitMemory(memory, l); l.Sessions != want || left != conns {
			t.Errorf("%v cores: got %d sessions and %+v, want %d and %+v", cores, l.Sessions, left, want, conns)
		}
		c.Limits.Sessions, c.Origin = 9000, map[string]string{"limits.sessions": "--set"}
		if got := gatewayLimits(c, memory, cores, conns).Sessions; got != 9000 {
			t.Errorf("%v cores lowered an explicit limit to %d", cores, got)
		}
	}
}
