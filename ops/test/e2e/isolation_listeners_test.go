package e2e

import (
	"net"
	"testing"
)

// listenerCases attack the resources that a request uses before and after the gateway's service handles it.
var listenerCases = []isolationCase{
	{name: "connections", descriptors: 1024, maxGrowthMiB: 64, attack: (*isolationCluster).openIdleSockets},
}

func (c *isolationCluster) openIdleSockets(t *testing.T) {
	for range 400 {
		conn := must(net.Dial("tcp", c.GRPC))(t)
		t.Cleanup(func() { conn.Close() })
	}
}
