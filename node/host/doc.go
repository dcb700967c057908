// Package host runs a node. It supplies goroutines, disk and network to the pure packages (worker, eventloop,
// lifecycle, exchange, peerrpc) and serves NodeService, PeerService and PlacementService.
//
// # Startup
//
// Open locks the data directory, starts the listener and joins gossip. If the directory has an identity, the node
// fetches the newest placement map and starts its replicas. Otherwise it joins the cluster that it finds through
// gossip, or waits to be bootstrapped by `mortise server init`.
//
// A replica that has lost its votes must never run again under its ID. So an empty directory always gets a new
// node ID, even under a known name (join.go, docs/internals/recovery.md). A node exits if a peer or its lease file
// proves that its directory was rolled back (witness.go, quarantine.go), or if an earlier process has the same identity
// (identity.go).
//
// # Goroutines
//
// Each worker runs in one goroutine, its loop. All input reaches the worker through the loop's inbox, and
// Node.dispatch executes its output without waiting for the disk or the network. Each gateway stream has a reader and a
// writer. Snapshot writes and migration steps run in short-lived goroutines.
//
// The metrics are listed in docs/reference/metrics.md.
package host
