package peertable

import (
	"math/bits"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

const (
	// lossyMisses is the number of misses within lossyRounds that keeps a link late, unless they are all consecutive.
	// A lossy link can answer in time for several seconds, whereas a single outage says nothing once it has ended.
	lossyMisses, lossyRounds = 6, 60
)

// record decides whether a quorum can count on a link. The verdicts of a View move leaders, and must follow a fault
// within seconds. A record instead decides whether a node may stop, which cannot be undone, so it trusts a link only
// after historyRounds consecutive rounds without a miss.
type record struct {
	standing placementv1.LinkStanding
	// missed has a bit for each of the last lossyRounds that was missed. The lowest is the newest.
	missed uint64
	// timely counts the rounds since the last miss.
	timely int
}

// newRecord returns the record of a process about which nothing is known.
func newRecord() record { return record{standing: placementv1.LinkStanding_LINK_STANDING_UNTESTED} }

// add records the result of a round.
func (r *record) add(missed bool) {
	r.missed, r.timely = r.missed<<1&(1<<lossyRounds-1), r.timely+1
	if missed {
		r.missed, r.timely = r.missed|1, 0
	}
	late := bits.OnesCount64(r.missed&(1<<historyRounds-1)) >= lateMisses
	interruptions := bits.OnesCount64(r.missed &^ (r.missed << 1))
	switch lossy := bits.OnesCount64(r.missed) >= lossyMisses && interruptions > 1; {
	case late || lossy:
		r.standing = placementv1.LinkStanding_LINK_STANDING_LATE
	case r.timely >= historyRounds:
		r.standing = placementv1.LinkStanding_LINK_STANDING_UNSPECIFIED
	}
}
