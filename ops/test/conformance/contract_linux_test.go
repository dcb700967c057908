//go:build system

package conformance

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/netns"
)

// A scenario is one statement about the public API of every SDK, with the steps that check it.
type scenario struct {
	name string
	run  func(*trial)
}

// contract is the behaviour that all SDKs share. contractPage describes it for users.
var contract = []scenario{
	// Nothing acts on a lock that may be free. The steps are in contract_holds_linux_test.go.
	{"max hold, then release, keeps the lock-delay", keepsLockDelay(opLock, byMaxHold, thenRelease)},
	{"max hold, then scope exit, keeps the lock-delay", keepsLockDelay(opScope, byMaxHold, thenLeave)},
	{"max hold of a leader keeps the lock-delay", keepsLockDelay(opCampaign, byMaxHold, thenStepDown)},
	{"max hold, then close, keeps the lock-delay", keepsLockDelay(opLock, byMaxHold, thenClose)},
	{"max hold, then scope exit and close, keeps the lock-delay",
		keepsLockDelay(opScope, byMaxHold, thenLeave, thenClose)},
	{"deadline, then scope exit, keeps the lock-delay", keepsLockDelay(opScope, byDeadline, thenReconnect, thenLeave)},
	{"deadline, then close, keeps the lock-delay", keepsLockDelay(opLock, byDeadline, thenReconnect, thenClose)},
	{"suspension, then release, keeps the lock-delay",
		keepsLockDelay(opLock, bySuspension, thenRelease, thenReconnect)},
	{"suspension, then close and scope exit, keeps the lock-delay", closedScopeStaysSuspended},
	{"max hold of a lock-all, then release, keeps every lock-delay", lockAllKeepsLockDelay(thenRelease)},
	{"max hold of a lock-all, then close, keeps every lock-delay", lockAllKeepsLockDelay(thenClose)},
	{"a completed scope leaves no lock-delay", completedScope},
	{"the accessors agree in each state", inEachState(accessorsAgree)},
	{"only a valid grant has time left", inEachState(timeLeftOnlyIfValid)},
	{"a scope starts only on a valid grant", inEachState(scopeNeedsValidGrant)},
	{"a suspended grant that a scope has refused can resume", refusedGrantResumes},
	{"cancelling a finished acquire keeps the lock", keepsLock(opCancel, opForget)},
	{"dropping a grant keeps the lock", keepsLock(opForget)},
	{"a loss stops a scope", lossStopsScope},
	{"a loss stops a leader, which campaigns again", lossStopsLeader},
	{"a scope in a generator stops at a loss, or is refused", lossStopsGenerator},
	{"a scope rides out a suspension", scopeRidesOutSuspension},
	{"a leader rides out a suspension", leaderRidesOutSuspension},
	{"close frees a bare grant", closeFreesBareGrant},
	{"close frees the bare grant of a running thread", closeFreesGrantOfRunningThread},
	{"close stops a scope, and keeps its lock until it ends", closeDuring(opScope)},
	{"close stops a leader, and keeps its lock until it ends", closeDuring(opCampaign)},

	// Waiting and time limits. The steps are in contract_waits_linux_test.go.
	{"lock waits for a service that is reachable late", waitsThrough(refusedConnections, opLock)},
	{"lock waits for a host name that resolves late", waitsThrough(unknownHost, opLock)},
	{"campaign waits for a service that is reachable late", waitsThrough(refusedConnections, opCampaign)},
	{"campaign waits through an outage", waitsThrough(silenceAfterContact, opCampaign)},
	{"watch waits for a service that is reachable late", waitsThrough(refusedConnections, opWatch)},
	{"a wait for the service logs the cause", waitWarns},
	{"a wait in the queue logs an outage that begins later", queuedWaitWarns},
	{"an invalid request fails at once", invalidRequest},
	{"a limit holds if connections are refused", limitHolds(refusedConnections)},
	{"a limit holds if the service is silent from the start", limitHolds(silence)},
	{"a limit holds if the service falls silent", limitHolds(silenceAfterContact)},
	{"a limit holds if DNS is silent", limitHolds(silentDNS)},
	{"a limit holds if the token callback hangs", limitHolds(hangingToken)},
	{"a limit on a busy lock reports held, also in an outage", limitOnBusyLock},
	{"a grant that misses the limit is freed", missedGrant},
	{"a try ends in an outage", tryInOutage},
	{"cancelling returns at once in an outage", cancelInOutage},
	{"exit with close withdraws a cancelled wait", exitWithdrawsWait(request{Op: opExit, Close: true})},
	{"exit without close withdraws a cancelled wait", exitWithdrawsWait(request{Op: opExit})},
	{"a nested acquire fails at once", nestedAcquireFails},
	{"a nested acquire is never silent", nestedAcquireIsReported},
	{"a nested try reports held", nestedTry},
	{"another thread of the client queues silently", otherThreadQueues},
	{"the waiters of separate clients get the lock in order", waitersKeepOrder},
	{"close passes a lock to none of the client's own waits", closeBesideOwnWaits},
	{"lock-all takes each name once, in UTF-8 order", lockAllOrder},
	{"lock-all has one limit, and takes all or none", lockAllLimit},
	{"lock-all stops waiting at a loss", lockAllLossWhileWaiting},
	{"lock-all is invalid after any loss", lockAllLossWhileHolding},

	// The choice between errors. The steps are in contract_errors_linux_test.go.
	{"a limit at a full quota reports quota", strictOnly(limitAtQuota)},
	{"a try of lock-any needs no room in a quota of waiters", strictOnly(tryAnyAtWaitersQuota)},
	{"a fenced write that fails after a loss reports the loss", strictOnly(fenceReportsLoss)},

	// Limits of counted locks. The steps are in contract_limits_linux_test.go.
	{"a counted acquire without a limit needs a setting", strictOnly(omittedLimit)},
	{"a raised limit admits a waiter", strictOnly(raiseAdmitsWaiter)},
	{"a limit of 0 is explained by a try and by a timeout", strictOnly(pauseIsExplained)},
	{"a timeout explains only a pause that still lasts", strictOnly(pauseChangesDuringWait)},
	{"a lowered limit rejects a large waiter, and costs no lock", strictOnly(loweredLimitRejectsWaiter)},
	{"a nested counted acquire follows the setting, and warns if it waits", strictOnly(nestedPermits)},
	{"a pattern of limits leaves a group's members alone", strictOnly(patternSkipsMembers)},

	// Sets of names. The steps are in contract_sets_linux_test.go.
	{"lock-all takes 1,000 free names in ten round trips", strictOnly(lockAllRoundTrips)},
	{"lock-all holds no later name while it waits, and leaves no minimum hold there", strictOnly(lockAllKeepsPrefix)},
	{"a failed try of lock-all has freed its names when it returns", strictOnly(lockAllTryFreesNames)},
	{"lock-alls of overlapping sets all finish", lockAllsOverlap},
	{"of two simultaneous tries of lock-all, one succeeds", strictOnly(lockAllTriesAtOnce)},
	{"an empty or oversized set names the limit", strictOnly(setLimits)},
	{"lock-all and lock-any fail at a full quota of holds", strictOnly(setsFailAtQuota)},
	{"lock-any and share refuse the fast tier", setsRefuseFastTier},

	// Pools. The steps are in contract_pools_linux_test.go.
	{"lock-any grants each free name once, and then waits", strictOnly(lockAnyFillsPool)},
	{"lock-any chooses evenly among the free names", strictOnly(lockAnyChoosesEvenly)},
	{"lock-any costs at most six calls in a pool of 20 or 1,000", strictOnly(lockAnyCost)},
	{"lock-any serves callers in arrival order, together with another language", strictOnly(lockAnyKeepsOrder(0))},
	{"lock-any serves callers in arrival order beside reserved names", strictOnly(lockAnyKeepsOrder(2))},
	{"lock-any does not pass the caller that has the turn", strictOnly(lockAnyYieldsToTurn)},
	{"lock-any takes a name that a plain lock releases", strictOnly(lockAnyBesidePlainLocks)},
	{"lock-any is not starved by callers that queue at the names", strictOnly(lockAnyBesideQueues)},
	{"lock-any takes a name whose delay ends", strictOnly(lockAnyAfterDelays)},
	{"lock-any leaves nothing on the other names", strictOnly(lockAnyLeavesNothing)},
	{"lock-any passes a killed caller", strictOnly(lockAnyPassesKilledCaller)},
	{"concurrent tries of lock-any take all free names", strictOnly(lockAnyTries)},
	{"lock-some takes its names together, and holds none while it waits", strictOnly(lockSomeTakesTogether)},
	{"lock-some tries its names at once", strictOnly(lockSomeRoundTrips)},
	{"lock-somes of overlapping pools all finish", strictOnly(lockSomeInOverlappingPools)},
	{"a try of lock-some replaces a name that it loses", strictOnly(lockSomeTryLosesName)},
	{"a try of lock-any ends if a busy name becomes free", strictOnly(lockAnyTryMeetsRelease)},

	// Shares of partitions. The steps are in contract_shares_linux_test.go.
	{"a share moves only the partitions of a joining or leaving worker", strictOnly(shareMovesLittle)},
	{"a partition moves only after its function has returned", strictOnly(shareAwaitsFunction)},
	{"a partition's grant passes its check until its function returns", strictOnly(shareFencesUntilReturn)},
	{"a failing partition is logged and retried, and idles no other", strictOnly(shareSurvivesFailingPartition)},
	{"a worker whose functions all keep failing leaves the group", strictOnly(shareDropsFailingWorker)},
	{"a share takes over from a killed worker", strictOnly(shareSurvivesKill)},
	{"a share recovers from forced releases", strictOnly(shareSurvivesForce)},
	{"a worker with another number of partitions waits, and logs why", strictOnly(shareAwaitsOtherCount)},
	{"a changed limit of the members mixes no numbers of partitions", strictOnly(shareIgnoresChangedLimit)},
	{"a spare worker takes over", strictOnly(shareHasSpares)},
	{"close stops a share, and keeps its locks until the functions have returned", strictOnly(closeStopsShare)},

	// Reservations and minimum holds. The steps are in contract_reservations_linux_test.go.
	{"a reservation outlives its creator, and another language claims it", strictOnly(reservationOutlivesCreator)},
	{"twenty concurrent claims never overlap", strictOnly(concurrentClaims)},
	{"a fence rejects a paused claimer", strictOnly(pausedClaimer)},
	{"a killed claim leaves the reservation", strictOnly(killedClaimer)},
	{"a claim that is cancelled, times out or is closed leaves the reservation", strictOnly(abandonedClaims)},
	{"a reserve keeps its timeout if its release stalls", strictOnly(reserveKeepsTimeout)},
	{"a reserve that is cancelled returns a handle or leaves no reservation", strictOnly(cancelledReserve)},
	{"a claim passes the waiters, which keep their order", strictOnly(claimPassesWaiters)},
	{"a hook sees a claim as one wait, also through an outage", strictOnly(claimIsOneWait)},
	{"a waiting claim backs off, and learns of the end", strictOnly(waitingClaimBacksOff)},
	{"a nested claim is never silent", strictOnly(nestedClaim)},
	{"a malformed handle is invalid", strictOnly(malformedHandles)},
	{"an ended handle never grants, and affects no successor", strictOnly(endedHandles)},
	{"the handle of another identity is denied", strictOnly(foreignHandle)},
	{"an invalid call leaves a reservation unchanged", strictOnly(invalidReservationCalls)},
	{"the extension and the end of a reservation can be repeated", strictOnly(repeatedChanges)},
	{"reads and held errors show a reservation", strictOnly(reservationIsShown)},
	{"a watch sees the start, the extension and the end of a reservation", strictOnly(watchSeesReservation)},
	{"a watch sees the expiry of a reservation", strictOnly(watchSeesExpiry)},
	{"unreserve frees the lock, and can be repeated", strictOnly(unreserves)},
	{"unreserve waits for a claim, and does not interrupt it", strictOnly(unreserveAwaitsClaim)},
	{"unreserve keeps its timeout if its release stalls", strictOnly(unreserveKeepsTimeout)},
	{"a claim warns if it has outlasted its reservation", strictOnly(outlastingClaimWarns)},
	{"a handle is not a lock name", strictOnly(handleAsName)},
	{"a failed job lifts its minimum hold", strictOnly(liftsMinHold)},

	// Grants under which no work has begun. The steps are in contract_unused_linux_test.go.
	{"close during the confirmation of a lock leaves no minimum hold", closeInConfirmation(opLock)},
	{"close during the confirmation of a scope leaves no minimum hold", closeInConfirmation(opScope)},
	{"close during the confirmation of a leader leaves no minimum hold", closeInConfirmation(opCampaign)},
	{"close during the confirmation of a reserve leaves no reservation", closeInConfirmation(opReserve)},
	{"close after a cancelled confirmation leaves no minimum hold", cancelInConfirmation(request{Op: opClose})},
	{"exit with close during a confirmation leaves no minimum hold",
		cancelInConfirmation(request{Op: opExit, Close: true})},
	{"exit without close during a confirmation leaves no minimum hold", cancelInConfirmation(request{Op: opExit})},
	{"a lock-all that fails leaves no minimum hold", strictOnly(failedLockAllLeavesNoMinHold)},
	{"close during a lock-all leaves no minimum hold", strictOnly(closedLockAllLeavesNoMinHold)},
	{"exit during a lock-all leaves no minimum hold", strictOnly(exitInLockAll)},
	{"close after a cancelled reserve leaves no reservation without a handle", strictOnly(closeAfterCancelledReserve)},
	{"close keeps the minimum hold of work that has begun", strictOnly(begunWorkKeepsMinHold)},

	// Copies of a process. The steps are in contract_copies_linux_test.go.
	{"a copy finds the lock of another copy held", strictOnly(copyFindsLockHeld)},
	{"a copy waits for the lock of another copy", strictOnly(copyWaitsForLock)},
	{"each copy has its own place in a queue", strictOnly(copiesWaitSeparately)},
	{"each copy keeps its holds", strictOnly(copiesKeepTheirHolds)},
	{"the close of a copy spares the holds in its shard", strictOnly(copyClosesBesideHold)},
	{"the close of a copy spares the holds in other shards", strictOnly(copyClosesOtherShard)},
	{"a copy that has fallen behind acquires at once", strictOnly(copyCatchesUp)},
	{"an idle client leaves no nonce for a copy", strictOnly(nonceChangesWhenIdle)},

	// The hook. The steps are in contract_hooks_linux_test.go.
	{"a hook sees the wait and the hold", hookSeesWaitAndHold},
	{"a hook sees a try, a limit and a cancellation", hookSeesFailures},
	{"a hook sees the reason for each loss", hookSeesLosses},
	{"a hook sees a loss that only the release finds", hookSeesUnnoticedLoss},
	{"a hook sees a release that has no response", hookSeesUnansweredRelease},
	{"a hook sees each grant end once at close", hookSeesClose},
	{"a hook sees a suspension, and may block at its end", hookSeesSuspension},
	{"a hook that throws costs no lock", throwingHook},
	{"a hook that blocks costs no lock", blockingHook},

	// Setting a client up. The steps are in contract_setup_linux_test.go.
	{"a client can connect ahead of its first lock", connectsAhead},
	{"a client connects within the quota that its locks meet", strictOnly(connectsWithinQuota)},
	{"an endpoint without a server is reported with the remedy", noServer},
	{"a proxy in the environment is reported as unused", strictOnly(unusedProxy)},
	{"the port of the other API is reported with the remedy", wrongPort},
	{"the endpoint notation of the other API is refused with an example", wrongNotation},
	{"a missing CA file is refused by name", missingCAFile},
	{"wrong TLS settings are reported with the remedy", tlsMistakes},

	// Networks. The steps are in contract_networks_linux_test.go.
	{"an endpoint may have a path prefix", socketOnly(pathPrefix)},
	{"a URL may have an upper-case scheme and the default port", urlForms},
	{"userinfo, a query and a fragment are refused", refusedEndpoints},
	{"a host name may have an underscore", hostNamed("lock_service.example.com")},
	{"a host name may have a trailing dot", hostNamed("dotted.example.com.")},
	{"a host may be an IPv6 literal", ipv6Literal},
	{"SNI has the host name without its trailing dot", serverName},
	{"a host name that moves costs no lock", movedHost},
	{"a proxy's error page is transient", errorPagesAreTransient},
	{"a proxy's error page is quoted", errorPagesAreQuoted},
	{"a redirect is not followed", redirect},
	{"a token over plaintext needs the option", plaintextToken},

	// Connections. The steps are in contract_handshakes_linux_test.go.
	{"every form of an HTTP response is accepted", socketOnly(acceptsResponseForms)},
	{"a proxy that drops the upgrade is reported with the remedy", socketOnly(droppedUpgrade)},
	{"concurrent calls share one connection", oneConnection},

	// Releases, and the options of fast locks. The steps are in contract_fast_linux_test.go.
	{"a scope reports a loss that only its release finds", unnoticedLoss},
	{"a repeated release reports no loss", repeatedRelease},
	{"a fast lock refuses the options of strict locks", strictOptionsAreRefused},

	// Faults of Redis. The steps are in contract_redis_linux_test.go.
	{"only a waiting acquire waits for a dead Redis", withRedis(failsFast(killRedis))},
	{"only a waiting acquire waits for a frozen Redis", withRedis(failsFast(freezeRedis))},
	{"a limit holds if Redis is dead", withRedis(limitWithoutRedis)},
	{"a brief freeze of Redis leaves no lock behind", withRedis(cleanupAfterFreeze)},
	{"tries leave no work for a dead Redis", withRedis(failedTriesLeaveNoWork)},
	{"a hold outlasts a frozen Redis until its deadline", withRedis(holdThroughFreeze)},
	{"a restart of Redis stops a scope, and fails no later try", withRedis(redisRestarts)},
	{"a hold survives a failover from a demoted Redis", withRedis(redisFailsOver(demoted))},
	{"a hold survives a failover from a demoted Redis without the key", withRedis(redisFailsOver(demotedAndEmpty))},
	{"a hold survives a failover from a silent Redis", withRedis(redisFailsOver(silent))},
	{"a slow Redis gets no further connections", withRedis(slowRedis)},
	{"a pause of its caller is no failure of Redis", withRedis(callerPauses)},
	{"tries leave a gateway that cannot reach Redis", gatewayWithoutRedis},
}

const (
	contractPage = "docs/reference/sdks.md"
	// maxTrials bounds the scenarios that one SDK runs at a time.
	maxTrials = 12
)

// TestContract runs every scenario of the contract with every SDK, in the strict tier and on both backends of the fast
// tier. A scenario that applies must pass unless contractPage lists an exception for the SDK, and must fail if it does,
// so the page cannot become stale.
//
// It is not parallel to the other tests, because their load could exceed its time bounds.
func TestContract(t *testing.T) {
	exceptions := readExceptions(t)
	netns.SkipUnlessRoot(t)
	install(t)
	for _, s := range []store{strictStore, embeddedStore, redisStore} {
		t.Run(string(s), func(t *testing.T) { runContract(t, startTestbed(t, s), exceptions) })
	}
}

func runContract(t *testing.T, bed *testbed, exceptions map[string][]string) {
	bed.dns = startNameServer(t, 0)
	bed.dns.publish()
	runEach(t, languages, func(t *testing.T, l language) {
		driver := bed.startDriver(t, l)
		var running sync.WaitGroup
		defer running.Wait()
		slots := make(chan struct{}, maxTrials)
		for _, s := range contract {
			slots <- struct{}{}
			running.Go(func() {
				defer func() { <-slots }()
				t.Run(s.name, func(t *testing.T) {
					err := bed.try(t, driver, s.run)
					switch excepted := slices.Contains(exceptions[s.name], l.name); {
					case errors.Is(err, notApplicable{}):
						t.Log(err)
					case excepted && err == nil:
						t.Errorf("the scenario passes; remove its exception from %s", contractPage)
					case excepted:
						t.Logf("%s lists this exception: %v", contractPage, err)
					case err != nil:
						t.Error(err)
					}
				})
			})
		}
	})
}

// readExceptions returns the names of the SDKs that contractPage exempts, by scenario.
func readExceptions(t *testing.T) map[string][]string {
	page, err := os.ReadFile(filepath.Join(repository, contractPage))
	_, table, found := strings.Cut(string(page), "| scenario | clients | reason |\n|---|---|---|\n")
	if !found {
		t.Fatalf("%s has no table of exceptions (%v)", contractPage, err)
	}
	table, _, _ = strings.Cut(table, "\n\n")
	exceptions := map[string][]string{}
	for row := range strings.Lines(table) {
		cells := strings.Split(strings.Trim(row, "| \n"), " | ")
		if len(cells) != 3 || !slices.ContainsFunc(contract, func(s scenario) bool { return s.name == cells[0] }) {
			t.Fatalf("%s: want the name of a scenario, clients and a reason in %q", contractPage, row)
		}
		for name := range strings.SplitSeq(strings.ToLower(cells[1]), ", ") {
			if contractDrivers[name] == nil {
				t.Fatalf("%s: unknown client %q in %q", contractPage, name, row)
			}
			exceptions[cells[0]] = append(exceptions[cells[0]], name)
		}
	}
	return exceptions
}
