package shard

import "math"

// kindVersions has the cluster version that introduced each kind of command. Those of version 1 are omitted.
var kindVersions = [256]uint32{KindRaiseToken: 2, KindTakeOver: 2, KindApplyLimit: 3}

// optionVersions has the cluster version that introduced each field of lockv1.HoldOptions, by field number.
var optionVersions = []uint32{1: 1, 2: 1, 3: 1, 4: 1, 5: 1}

// unknownVersion is the version of an option that this build does not know. No cluster reaches it.
const unknownVersion = math.MaxUint32

func optionVersion(number uint64) uint32 {
	if number >= uint64(len(optionVersions)) || optionVersions[number] == 0 {
		return unknownVersion
	}
	return optionVersions[number]
}

func (o Options) hasUnknown() bool { return o.parse().clusterVersion == unknownVersion }

// ClusterVersion returns the oldest cluster version in which a leader may propose the command. Replicas of older builds
// stop at it, because they do not know its kind, one of its fields or one of its options.
func (c *Command) ClusterVersion() uint32 {
	version := max(1, kindVersions[c.Kind], c.Options.parse().clusterVersion)
	if c.KeepsStart ||
		c.Kind == KindAcquire && (c.Owner != 0 || c.Mode == Counted && c.Limit == 0 || c.Setting != LimitStamp{}) {
		return max(version, 3)
	}
	if c.Nonce != 0 || c.ClaimsUnowned || c.KeepsValue {
		return max(version, 2)
	}
	return version
}

// Restrict clears the fields that a cluster version lacks, and without which the command is still served.
func (c *Command) Restrict(clusterVersion uint32) {
	if clusterVersion < 3 {
		c.KeepsStart = false
	}
	if clusterVersion < 2 {
		c.Nonce, c.ClaimsUnowned, c.KeepsValue = 0, false, false
	}
}
