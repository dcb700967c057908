// Package crash tests that no acknowledged operation is lost (promise P9) on power loss. Killing a process
// cannot test this, because the page cache survives.
//
// Three nodes, a gateway and SDK clients run in the test process, with real time and gRPC, on Pebble's
// crashable in-memory file system. Under load, the test repeatedly clones all three file systems, dropping a
// random part of the unsynced data and directory entries. It opens the clones with the production recovery
// code and compares them with the responses that the clients received.
//
// The verification has two steps. First, for each quorum, it replays the most up-to-date log, which that
// quorum's leader would commit in full. Second, it restarts the nodes' workers on virtual time, and a new
// session tries to acquire every held lock and one free lock per shard.
//
// The test fails if the crashes lose no data. The verifier itself is tested with disks that skip syncs
// (TestLostSyncsAreFound) and with a mutant that acknowledges entries before syncing them.
//
//	make test-system RUN=TestPowerLoss ARGS='-clones 1000'
//	make test-system RUN=TestEarlyAckOnRealLogStore
package crash
