// Package crash tests that no acknowledged operation is lost (promise P9) on power loss. Killing a process cannot
// simulate a power loss, because the page cache survives.
//
// Three nodes, a gateway and SDK clients run in the test process, with real time and gRPC, on Pebble's
// crashable in-memory file system. Under load, the test repeatedly clones all three file systems, dropping a
// random part of the unsynced data and directory entries. It opens the clones with the production recovery
// code and compares the recovered state with the responses that the clients received.
//
// The verification has two steps. First, for each possible quorum, the test replays the most up-to-date log in the
// quorum, because a leader elected by that quorum would commit this log in full. Second, the test restarts the nodes'
// workers on virtual time, and a new session tries to acquire every held lock and one free lock per shard.
//
// The test fails if the crashes drop no unsynced data, because it would then have verified nothing. The verifier itself
// is tested with disks that skip syncs (TestLostSyncsAreFound) and with a mutant that acknowledges entries before
// syncing them.
//
//	make test-system RUN=TestPowerLoss ARGS='-clones 1000'
//	make test-system RUN=TestEarlyAckOnRealLogStore
package crash
