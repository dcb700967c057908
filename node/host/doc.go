// Package host runs a node. It creates the components in node/internal, connects them, and starts and stops them in
// order. The components supply goroutines, disk and network to the pure packages. The tests here run clusters of whole
// nodes.
//
// # Startup
//
// Open locks the data directory, starts the listener and joins gossip. If the directory has an identity, the node
// fetches the newest placement map and starts its replicas. Otherwise it joins the cluster that it finds through
// gossip, or waits to be bootstrapped by `mortise server init`.
//
// A replica that has forgotten its votes could vote twice in one term, so it must never run again under its ID. A node
// with an empty directory therefore always gets a new node ID, even if the cluster knows its name
// (docs/internals/recovery.md). A node exits if a peer or its lease file proves that its directory was rolled back, or
// if a process that started earlier runs with the same identity.
//
// # Goroutines
//
// Each worker runs in one goroutine, its loop. All input reaches the worker through the loop's inbox, and
// Node.dispatch executes the worker's output without waiting for the disk or the network. Each gateway stream has a
// reader and a writer. Snapshot writes and migration steps run in short-lived goroutines.
package host
