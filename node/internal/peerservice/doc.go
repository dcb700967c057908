// Package peerservice serves the calls of other nodes. It checks the caller's cluster where that matters, and passes
// each call to the component that it concerns.
package peerservice
