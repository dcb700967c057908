package server

import (
	"math"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	"github.com/mortise-lock/mortise/ops/internal/config"
)

// The memory of what the gateway's limits count. A session has a connection.
const sessionBytes, callBytes = 128 << 10, 2 << 10

// sessionsPerCore leaves a node that is also a gateway the CPU for the sessions of a failed node, and for the renewals
// that queue during a stall (docs/operate/sizing.md).
const sessionsPerCore = 2000

// gatewayLimits lowers each limit that is not set explicitly so that what it counts takes at most a quarter of the
// memory limit. A client that fills it then reaches its share before the server must reject all clients. The sessions
// must also fit into the file descriptors and the cores.
func gatewayLimits(c *config.Loaded, memoryLimit int64, cores float64, descriptors connLimits) core.Limits {
	fit := func(key string, value int, bytesEach int64) int {
		if c.Origin["limits."+key] != "" {
			return value
		}
		return int(min(int64(value), memoryLimit/4/bytesEach))
	}
	l := core.Limits{
		Sessions: fit("sessions", c.Limits.Sessions, sessionBytes),
		Calls:    fit("calls", c.Limits.Calls, callBytes),
	}
	if c.Origin["limits.sessions"] == "" {
		l.Sessions = min(l.Sessions, descriptors.sessions(), int(math.Ceil(cores*sessionsPerCore)))
	}
	return l
}

// bufferBytes resolves the setting limits.buffer_mib.
func bufferBytes(settingMiB int, memoryLimit int64) int64 {
	if settingMiB > 0 {
		return int64(settingMiB) << 20
	}
	return min(max(memoryLimit/16, 16<<20), connlimit.DefaultBufferBytes)
}
