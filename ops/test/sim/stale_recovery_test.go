//go:build system

package sim

import "testing"

// TestStaleRecoveryIsRefused loses a node, whose disk an admin later recovers by mistake. The other servers are offered
// its map before and after the node has been replaced, and during a power loss.
func TestStaleRecoveryIsRefused(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Nodes: 3, Shards: 2, Gateways: 2, Driver: true})
	holdInEachShard(t, w)
	w.nodes[0].crash(false)
	w.nodes[0].dead = true
	await := func(p path) {
		t.Helper()
		before := w.stats.Paths[p]
		if !w.Until(300*second, func() bool { return w.stats.Paths[p] > before }) {
			t.Fatalf("no server has refused a %s: %v", pathNames[p], w.problems)
		}
	}
	await(pathRecoveryBesideQuorum)
	w.addNode(0)
	await(pathRecoveryOfReplacedNode)
	w.Run(20 * second)
	for _, n := range w.nodes {
		n.crash(false)
	}
	await(pathRecoveryOfReplacedNode)
	end(t, w)
}
