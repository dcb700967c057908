// Package startup obtains and checks a node's identity. An Initializer plans a new cluster, a Bootstrapper makes an
// empty data directory a member of a new or an existing cluster, and an IdentityChecker refuses a directory that
// belongs to another node or is a clone. The identity is written last, so a directory without an identity has never
// voted.
package startup
