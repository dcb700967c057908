package shard

// kindVersions has the cluster version that introduced each kind of command. Those of version 1 are omitted.
var kindVersions = [256]uint32{}

// ClusterVersion returns the oldest cluster version in which a leader may propose a command of this kind. Replicas of
// older builds stop at such a command, because they cannot decode it.
func (k Kind) ClusterVersion() uint32 { return max(1, kindVersions[k]) }
