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
		{0, 64 << 10, 65_536, 17_066},
		{0, 128, 1024, 142},
		{5000, 1024, 1 << 20, 5000},
	} {
		c := &config.Loaded{Config: config.Default()}
		if tc.setting > 0 {
			c.Limits.Sessions, c.Origin = tc.setting, map[string]string{"limits.sessions": "--set"}
		}
		memory, conns := int64(tc.memoryMiB)<<20, divideDescriptors(tc.descriptors)
		l := gatewayLimits(c, memory, conns)
		identified := conns.fitMemory(memory, l).grpc*15/16 - 1
		if l.Sessions != tc.want || identified < l.Streams() {
			t.Errorf("%+v: %d sessions, and %d connections for %d streams", tc, l.Sessions, identified, l.Streams())
		}
	}
}
