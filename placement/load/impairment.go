package load

// Impairment ranks the reasons for which a node would rather not lead. Leadership moves only to a lower rank, so it
// stays where it is if all voters are affected alike. See docs/internals/handover.md.
type Impairment uint8

// The impairments, from the mildest to the most severe.
const (
	Unimpaired Impairment = iota
	// Slowed means that the node is slow, or has recently been impaired or excluded.
	Slowed
	// Rejecting means that the node rejects new locks or connections: it lacks disk space or a valid certificate.
	// A node whose entries have recently hung reports it too.
	Rejecting
	// Drained means that an admin has drained the node, or is decommissioning it.
	Drained
	// Stopping means that the node is shutting down, or that its disk is stalled.
	Stopping
)
