// Package httpclient is the load generator's client of the HTTP API. It follows docs/reference/client-protocol.md and
// cites its rules, so that a cluster receives the same calls as from the Java, Python and TypeScript SDKs.
//
// It has only what a load process needs: exclusive locks without options. The caller polls for a loss instead of
// receiving a signal or a warning, and fast locks are not extended. One process can have millions of holds, because a
// hold has no timer or goroutine, and a renewal extends all holds with one tag at once.
//
// lease.go and retry.go make the decisions, and take the time as an argument. The other files do the I/O.
package httpclient
