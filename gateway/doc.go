// Package gateway serves clients and multiplexes their requests onto one stream per node.
//
// A request passes through these layers:
//
//	internal/grpcapi, httpjson   decode the request and identify the caller
//	console                      renders the web console from the same calls
//	api.Service middleware       metrics, access control and quotas, assembled by newService
//	backend                      posts lock requests to the event loop and proxies admin calls
//	core                         validates, routes and retries; a pure state machine
//
// One goroutine, the event loop, runs the core. The other goroutines only do I/O: a reader and a writer for
// each client stream and each node, and the placement map watcher. In each iteration the loop takes a batch
// from its inbox, in which accounts take turns, steps the core, and flushes one frame per node and stream. Batches grow
// with the load, up to a bound.
//
// No goroutine blocks while holding a mutex, and every queue is bounded. A full inbox blocks its producers. A
// full client outbox disconnects the client, which repeats its calls on another stream. A full node outbox
// returns requests to the core for a retry.
package gateway
