package server

import (
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/placement/tenancy/connlimit"
)

// gatewayLimits lowers each limit that is not set explicitly so that what it counts takes at most a quarter of the
// memory limit. A client that fills it then reaches its share before the server must reject all clients.
func gatewayLimits(c *config.Loaded, memoryLimit int64) core.Limits {
	fit := func(key string, value int, bytesEach int64) int {
		if c.Origin["limits."+key] != "" {
			return value
		}
		return int(min(int64(value), memoryLimit/4/bytesEach))
	}
	return core.Limits{
		Streams: fit("streams", c.Limits.Streams, 32<<10), Calls: fit("calls", c.Limits.Calls, 32<<10),
		Ops: fit("ops", c.Limits.Ops, 2<<10), StreamOps: c.Limits.StreamOps,
	}
}

// bufferBytes resolves the setting limits.buffer_mib.
func bufferBytes(settingMiB int, memoryLimit int64) int64 {
	if settingMiB > 0 {
		return int64(settingMiB) << 20
	}
	return min(max(memoryLimit/16, 16<<20), connlimit.DefaultBufferBytes)
}
