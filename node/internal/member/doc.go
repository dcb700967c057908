// Package member groups the components that a node has only once it belongs to a cluster. The services listen before
// that, so they load the Member for each call, and reject the call while it is nil.
package member
