package peertable

import (
	"math/bits"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

const (
	// lossyMisses is the number of misses within lossyRounds that keeps a link late, unless they are all consecutive.
	// A lossy link can answer in time for several seconds, whereas a single outage says nothing once it has ended.
	lossyMisses, lossyRounds = 6, 60
	// retransmissionDelay is TCP's shortest retransmission timeout on Linux.
	retransmissionDelay = 200 * time.Millisecond
)

// record decides whether a quorum can count on a link. The verdicts of a View move leaders, and must follow a fault
// within seconds. A record instead decides whether a node may stop, which cannot be undone, so a link that is new or
// has been late becomes steady only after historyRounds consecutive rounds without a miss.
type record struct {
	standing placementv1.LinkStanding
	// missed has a bit for each of the last lossyRounds that was missed, and delayed for each that was missed or took
	// long enough for a retransmission. The lowest is the newest.
	missed, delayed uint64
	// timely counts the rounds since the last miss.
	timely int
}

// newRecord returns the record of a process about which nothing is known.
func newRecord() record { return record{standing: placementv1.LinkStanding_LINK_STANDING_UNTESTED} }

// add records the result of a round.
//
// TCP repairs most losses within a round. A link that loses 20% of its packets therefore misses few probes, although it
// sometimes stalls for longer than a lease. It does delay a third of its probes, so delays count as misses too. That
// needs a lost beacon as evidence of loss, because a busy process also delays probes.
func (r *record) add(missed bool, l *link) {
	r.missed, r.delayed = shiftIn(r.missed, missed), shiftIn(r.delayed, missed || l.lastDelay() >= retransmissionDelay)
	r.timely++
	if missed {
		r.timely = 0
	}
	late := bits.OnesCount64(r.missed&(1<<historyRounds-1)) >= lateMisses
	lossy := recurs(r.missed) || l.lostBeacons != 0 && recurs(r.delayed)
	switch {
	case late || lossy:
		r.standing = placementv1.LinkStanding_LINK_STANDING_LATE
	case r.timely >= historyRounds:
		r.standing = placementv1.LinkStanding_LINK_STANDING_UNSPECIFIED
	}
}

// shiftIn adds a round to a history of lossyRounds bits.
func shiftIn(history uint64, set bool) uint64 {
	history = history << 1 & (1<<lossyRounds - 1)
	if set {
		history |= 1
	}
	return history
}

// recurs reports whether a history has lossyMisses bits that are not all consecutive.
func recurs(history uint64) bool {
	interruptions := bits.OnesCount64(history &^ (history << 1))
	return bits.OnesCount64(history) >= lossyMisses && interruptions > 1
}
