// Package member groups the components that a node has only once it belongs to a cluster. The node's gRPC services
// already listen before the node has joined, so they load the Member for each call, and reject the call if the Member
// is still nil.
package member
