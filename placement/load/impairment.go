package load

// Impairment ranks the reasons for which a replica should not lead. Leadership moves only to a lower rank, so it stays
// where it is if all voters are affected alike. See docs/internals/handover.md.
type Impairment uint8

// The impairments, from the mildest to the most severe.
const (
	Unimpaired Impairment = iota
	// Slowed means that the node is slow or short of memory, or that another impairment has ended recently.
	Slowed
	// Strained means that the node currently has long waits, has just paused, or has just resigned because it applied
	// no entries. Only followers report it: unlike Slowed, it shows that an election would not help a stuck leader.
	Strained
	// Relayed means that the replica reaches a majority of its shard's voters in time only through relays.
	Relayed
	// Rejecting means that the node rejects new locks or connections: it lacks disk space or a valid certificate.
	Rejecting
	// Drained means that an admin has drained the node, or is decommissioning it.
	Drained
	// Isolated means that the replica reaches no majority of its shard's voters in time.
	Isolated
	// Stopping means that the node is shutting down, or that its disk is stalled.
	Stopping
)
