package sim

import (
	"github.com/mortise-lock/mortise/node/worker"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// path is a part of the protocol that runs only under particular limits, timers or calls. TestSeeds fails if its seeds
// never take one of them. The first values are those of shard.Discard.
type path uint8

const (
	pathReleaseByToken path = path(shard.NumDiscards) + iota
	pathSetMinHold
	pathCheckToken
	pathMultiChunkImport
	pathImportOverLimit
	pathAbortedSpan
	pathAcquireOverLimit
	pathPartialRevocation
	pathOrphanReported
	pathResumption
	pathUnconfirmed
	pathScriptAcquire
	pathScriptSearch
	pathScriptAdminCall
	pathScriptWatch
	pathScriptFastCall
	pathScriptInterimReply
	pathScriptRenewalHint
	pathSDKRead
	pathAbort
	pathHalfClose
	pathBlockingCall
	pathFastOwnToken
	pathFastRequestID
	pathFastGeneratedID
	pathFastCancel
	pathCallOverLimit
	pathStreamOverLimit
	pathSessionOverLimit
	pathClaim
	pathClaimEnded
	pathClaimPastWaiters
	pathClaimAfterFailover
	pathClaimAfterMigration
	pathReservationChanged
	pathReservationInSnapshot
	pathPoolOneName
	pathPoolTwoNames
	pathPoolWakeUp
	pathPoolLostTry
	pathPoolDirectGrant
	pathLimitConfirmed
	pathLimitUnconfirmed
	pathGrantUnderHigherLimit
	pathPausedQueue
	pathWaitRejected
	pathWaitRejectedBesideHold
	pathFrozenWithOldLimit
	pathRecovery
	pathSourceRecovery
	pathDestinationRecovery
	pathMetaRecovery
	pathPromotion
	pathRejoin
	pathAbsentNode
	pathRestoreInMigration
	pathRestoreWithHighFloor
	pathFinalization
	pathSecondRecovery
	pathStaleOwnership
	pathStaleMap
	pathPromotionInMigration
	pathRegionRemoval
	pathRegionReturn
	pathRegionSurvived
	pathNodeReturn
	pathClaimAfterRecovery
	pathUndeliveredGrant
	pathRecoveryOfReplacedNode
	pathRecoveryBesideQuorum
	pathRestoreBeforeRecovery
	pathRestoreAfterRecovery
	pathRestoreBeforePromotion
	pathRestoreAfterPromotion
	pathLostNodesBoot
	pathDisasterWithWrongClock
	numPaths

	// The paths from firstRarePath on occur in only one or two percent of the seeds.
	firstRarePath = pathSecondRecovery
)

var pathNames = [numPaths]string{
	shard.DiscardIdleRegistration: "idle registration dropped",
	shard.DiscardExpiredResult:    "cached result expired",
	shard.DiscardExpiredRedirect:  "redirect expired",
	shard.DiscardExpiredTombstone: "tombstone expired",
	shard.DiscardEvictedRedirect:  "redirect evicted",
	shard.DiscardEvictedTombstone: "tombstone evicted",
	shard.DiscardEvictedLoss:      "loss record evicted",
	shard.DiscardEvictedResult:    "cached result evicted",

	pathReleaseByToken:    "release by token",
	pathSetMinHold:        "minimum hold changed",
	pathCheckToken:        "token checked",
	pathMultiChunkImport:  "import in several chunks",
	pathImportOverLimit:   "import refused by a limit",
	pathAbortedSpan:       "span aborted",
	pathAcquireOverLimit:  "acquire refused by a limit",
	pathPartialRevocation: "partial revocation",
	pathOrphanReported:    "orphan reported",
	pathResumption:        "suspended hold resumed",
	pathUnconfirmed:       "suspended hold not confirmed",

	pathScriptAcquire:      "script's grant on a stream",
	pathScriptSearch:       "script's empty KeepAlive on a stream",
	pathScriptAdminCall:    "admin's call on a stream",
	pathScriptWatch:        "blocking Describe on a stream",
	pathScriptFastCall:     "script's fast grant on a stream",
	pathScriptInterimReply: "interim reply to a script",
	pathScriptRenewalHint:  "script asked to renew",
	pathSDKRead:            "read through the SDK",
	pathAbort:              "call aborted",
	pathHalfClose:          "stream half-closed",
	pathBlockingCall:       "call served outside the core",
	pathUndeliveredGrant:   "undelivered grant undone",
	pathFastOwnToken:       "script's fast grant with its own token",
	pathFastRequestID:      "fast grant with a request ID",
	pathFastGeneratedID:    "fast grant without an ID",
	pathFastCancel:         "fast acquire cancelled by its token",
	pathCallOverLimit:      "call refused by a gateway's limit",
	pathStreamOverLimit:    "stream beyond a gateway's limit",
	pathSessionOverLimit:   "session refused by a gateway's limit",

	pathClaim:                 "claim granted",
	pathClaimEnded:            "claim of an ended reservation",
	pathClaimPastWaiters:      "claim past waiters",
	pathClaimAfterFailover:    "claim after a leader change",
	pathClaimAfterMigration:   "claim after a migration",
	pathReservationChanged:    "reservation extended or ended",
	pathReservationInSnapshot: "reservation in an installed snapshot",
	pathClaimAfterRecovery:    "claim after a recovery",

	pathPoolOneName:     "one name from a pool",
	pathPoolTwoNames:    "two names from a pool",
	pathPoolWakeUp:      "free names after a wait",
	pathPoolLostTry:     "free name lost to another caller",
	pathPoolDirectGrant: "pool's caller granted at a name",

	pathLimitConfirmed:         "change of a limit confirmed",
	pathLimitUnconfirmed:       "change of a limit unconfirmed",
	pathGrantUnderHigherLimit:  "grant above the callers' limit",
	pathPausedQueue:            "queue under a limit of 0",
	pathWaitRejected:           "wait rejected by a change of its limit",
	pathWaitRejectedBesideHold: "wait rejected beside a hold of its session",
	pathFrozenWithOldLimit:     "span ended with an old limit",

	pathRecovery:             "recovery outside a migration",
	pathSourceRecovery:       "recovery of a source",
	pathDestinationRecovery:  "recovery of a destination",
	pathSecondRecovery:       "recovery of both shards of a migration",
	pathStaleOwnership:       "recovery with stale ownership",
	pathMetaRecovery:         "recovery of the meta shard",
	pathStaleMap:             "recovery with a stale map",
	pathPromotion:            "promotion",
	pathPromotionInMigration: "promotion during a migration",
	pathRegionRemoval:        "removal of a region",
	pathRegionReturn:         "return of a region",
	pathRegionSurvived:       "hold that survived a region",
	pathRejoin:               "rejoin",
	pathAbsentNode:           "removal of a node that is down",
	pathNodeReturn:           "return of an absent node",

	pathRecoveryOfReplacedNode: "map from the recovery of a replaced node",
	pathRecoveryBesideQuorum:   "map from a recovery beside a quorum",

	pathRestoreInMigration:     "restore to a frozen span",
	pathRestoreWithHighFloor:   "restore with a high floor",
	pathRestoreBeforeRecovery:  "restore to before a quorum loss",
	pathRestoreAfterRecovery:   "restore to after a recovery",
	pathRestoreBeforePromotion: "restore to before a region loss",
	pathRestoreAfterPromotion:  "restore to after a promotion",
	pathLostNodesBoot:          "second side of lost nodes",
	pathDisasterWithWrongClock: "recovery or promotion beside a wrong clock",
	pathFinalization:           "upgrade finalized",
}

func (w *World) cover(p path) { w.stats.Paths[p]++ }

// coverDiscards counts, for each reason, the discards of the replica that has had the most.
func (w *World) coverDiscards(m *shard.Machine) {
	for d, n := range m.Discards() {
		w.stats.Paths[d] = max(w.stats.Paths[d], n)
	}
}

// coverImport counts the result of a migration step at its destination.
func (w *World) coverImport(s *worker.Call, d *worker.CallResult) {
	switch {
	case s.Step.Kind != shard.KindImport || d.Err != nil:
	case d.Step.Status == shard.StatusLimitExceeded:
		w.cover(pathImportOverLimit)
	case d.Step.Status == shard.StatusOK && s.Step.Migration.Chunk > 1:
		w.cover(pathMultiChunkImport)
	}
}

// coverReply counts a reply that the SDK receives.
func (w *World) coverReply(r *lockv1.Reply) {
	switch {
	case len(r.GetKeepAlive().GetOrphans()) > 0:
		w.cover(pathOrphanReported)
	case reason.Of(r.GetFailure()) == reason.LimitReached:
		w.cover(pathAcquireOverLimit)
	}
}

// coverScriptCall counts a call that has succeeded on a scriptStream.
func (w *World) coverScriptCall(request proto.Message, r *lockv1.Reply) {
	if r.GetFailure() != nil {
		return
	}
	switch q := request.(type) {
	case *lockv1.AcquireRequest:
		if r.GetAcquire().Granted && q.Tier == lockv1.Tier_TIER_FAST {
			w.cover(pathScriptFastCall)
		} else if r.GetAcquire().Granted {
			w.cover(pathScriptAcquire)
		}
	case *lockv1.KeepAliveRequest:
		if len(q.Holds) == 0 {
			w.cover(pathScriptSearch)
		}
	case *lockv1.DescribeRequest:
		if q.GetWaitMs() > 0 {
			w.cover(pathScriptWatch)
		}
	case *lockv1.ListRequest, *lockv1.ListSessionsRequest, *lockv1.ForceReleaseRequest, *lockv1.RevokeSessionRequest:
		w.cover(pathScriptAdminCall)
	}
}
