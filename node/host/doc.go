// Package host runs a node. It supplies goroutines, disk and network to the pure packages (worker, eventloop,
// lifecycle, exchange, peerrpc) and serves NodeService, PeerService and PlacementService.
//
// A file's name begins with the part of the node to which it belongs:
//
//   - node, config, process, shutdown: the Node type and the lifetime of its process
//   - startup: how a node obtains and checks its identity
//   - storage: the data directory, and the detection of its rollback
//   - workers: the goroutines that run the workers, and their input and output
//   - map: the node's copy of the placement map, and its proposals
//   - peers: connections to other nodes
//   - status: readiness, load reports and metrics
//   - nodeservice, peerservice, placementservice: the calls of gateways, of other nodes and of admins
//
// # Startup
//
// Open locks the data directory, starts the listener and joins gossip. If the directory has an identity, the node
// fetches the newest placement map and starts its replicas. Otherwise it joins the cluster that it finds through
// gossip, or waits to be bootstrapped by `mortise server init`.
//
// A replica that has lost its votes must never run again under its ID. So an empty directory always gets a new
// node ID, even under a known name (docs/internals/recovery.md). A node exits if a peer or its lease file proves that
// its directory was rolled back, or if an earlier process has the same identity.
//
// # Goroutines
//
// Each worker runs in one goroutine, its loop. All input reaches the worker through the loop's inbox, and
// Node.dispatch executes its output without waiting for the disk or the network. Each gateway stream has a reader and a
// writer. Snapshot writes and migration steps run in short-lived goroutines.
//
// The metrics are listed in docs/reference/metrics.md.
package host
