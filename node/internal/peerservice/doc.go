// Package peerservice serves the calls of other nodes. For the calls that require it, the service checks that the
// caller belongs to the same cluster. It then passes each call to the responsible component.
package peerservice
