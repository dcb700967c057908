// Package startup obtains and checks a node's identity. An Initializer plans a new cluster, a Bootstrapper makes an
// empty data directory a member of a new or an existing cluster, and an IdentityChecker refuses a directory that
// belongs to another node or is a clone. The identity is written last, so a directory without an identity has never
// voted.
//
// # Rejoining
//
// A node that has lost its disk joins under its old name, but as a new node. Raft needs each voter to remember its
// votes and its log. A voter is a replica ID, and the following facts tie that ID to one directory:
//
//   - A node ID is issued once, for one nonce (M19). The nonce is a random number that the node writes to its empty
//     directory, so it is lost together with the directory.
//   - A replica ID is issued once, for one node ID (M11). A node runs only the replicas that the map lists under its
//     ID.
//   - The transport rejects a stream that is addressed to another node ID (TR1), and a group drops a message that is
//     for another replica ID or from the wrong node. Names and addresses take no part in these checks.
//   - A new replica starts as a learner, and ignores vote requests until it has a snapshot. Its promotion is a joint
//     conf change, which needs a quorum of the old voters, among which the lost voter counts as down.
//
// Safety therefore does not depend on gossip, or on the old node being dead. The command that replaces a node names the
// old ID, so if two new nodes ask for the name at once, only one succeeds.
package startup
