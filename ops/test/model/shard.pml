/* The state of the two shards, and the steps that a shard takes on its own. */

/* The lock name in one shard. It is FROZEN at the source of a migration, and INCOMING at the destination. */
mtype = { ABSENT, SERVED, FROZEN, INCOMING };
/* The hold in one shard. A frozen span retains it if its registration ENDED or was REVOKED at the destination. */
mtype = { NONE, LIVE, ENDED, REVOKED };

typedef Shard {
    bit down;      /* the shard has lost its quorum */
    mtype name = ABSENT;
    mtype hold = NONE;
    byte reg;      /* the session's live registration, or 0 */
    byte epoch;
    bit lossKept;  /* a tombstone or an epoch event reports the loss of the hold */
    bit moveKept;  /* a redirect reports that the hold has moved to the other shard */

    /* The leader's memory. */
    bit covered;   /* the registration's deadline is T + TTL or later */
    bit expiring   /* an Expire is in flight */
}

Shard shard[2];
byte lastReg[2];

bit sent;      /* the time is T or later */
bit promised;  /* the client relies on the hold until T + TTL */
bit free;      /* another session can be granted the lock */
bit excused;   /* an admin has cut a lease short, which ends the run */

#define other(s) (1 - (s))
#define up(s) (!shard[s].down)
#define reachable(s) (up(s) && shard[s].reg)
#define canRenew(s) (reachable(s) && !shard[s].expiring)
#define frozenHold(s) (shard[s].name != SERVED && shard[s].hold == LIVE)

#ifdef EXPIRE_INCOMING
#define spared(s) false
#else
#define spared(s) (shard[s].name == INCOMING)
#endif

#ifdef SERVE_INCOMING
#define serves(s) (shard[s].name == SERVED || shard[s].name == INCOMING)
#else
#define serves(s) (shard[s].name == SERVED)
#endif

/* State that the client under test does not read stays zero, which shortens the search. */
#ifdef SWEEP
#define keep(record) record = 1
#else
#define keep(record) skip
#endif

inline raiseEpoch(s) {
#ifdef STREAM
    shard[s].epoch = (shard[s].reg -> shard[s].epoch + 1 : 0);
#endif
    shard[s].expiring = 0  /* the Expire names the previous epoch (W5) */
}

inline register(s) {
#ifdef STREAM
    lastReg[s]++;
    shard[s].reg = lastReg[s];
    shard[s].epoch = 1
#else
    shard[s].reg = 1
#endif
}

#define mayRegister(s) (lastReg[s] < 2)

inline unregister(s) {
    shard[s].reg = 0; shard[s].epoch = 0; shard[s].covered = 0; shard[s].expiring = 0
}

inline renew(s) {
    shard[s].covered = sent
}

inline checkExclusion() {
    check(EXCLUSION, !(promised && free) || excused)
}

inline promise() {
    promised = 1;
    checkExclusion()
}

inline endHold(s) {
    shard[s].hold = NONE;
    free = 1;
    checkExclusion()
}

inline endRegistration(s) {
    unregister(s);
    if
    :: shard[s].hold == LIVE && shard[s].name == SERVED -> keep(shard[s].lossKept); endHold(s)
    :: frozenHold(s) -> keep(shard[s].lossKept); shard[s].hold = ENDED
    :: else
    fi
}

proctype leader(bit s) provided (up(s) && !excused) {
end:
    do
    /* The session uses another lock in this shard. */
    :: d_step { !shard[s].reg && mayRegister(s) -> register(s); renew(s) }

    /* An expiry. The time between its proposal and its commit matters only in a frozen span. */
    :: d_step { canRenew(s) && !shard[s].covered && !frozenHold(s) -> endRegistration(s) }
    :: d_step { canRenew(s) && !shard[s].covered && frozenHold(s) -> shard[s].expiring = 1 }
    :: d_step { shard[s].expiring && !spared(s) -> endRegistration(s); reach("an expiry in a frozen span") }
#ifndef LEASE_AT_FREEZE
    /* If the registration has other holds, they expire, and the incoming hold joins a new registration. */
    :: d_step { shard[s].expiring && spared(s) && mayRegister(s) ->
        unregister(s); register(s); reach("an expiry that spares an incoming hold") }
#endif

    /* The Expire has no effect, or a new leader restores the deadline from a lease checkpoint. */
    :: d_step { shard[s].expiring -> shard[s].expiring = 0 }
    /* A new leader starts with a full TTL. */
    :: d_step { shard[s].reg && !shard[s].covered -> shard[s].expiring = 0; renew(s) }

#ifndef NO_IDLE_TIMEOUT
    /* The idle timeout disregards the deadline. */
    :: d_step { shard[s].reg && shard[s].hold != LIVE -> unregister(s); reach("an idle timeout") }
#endif
#if defined(SWEEP) && !defined(NO_EVICTION)
    :: d_step { shard[s].lossKept -> shard[s].lossKept = 0; reach("an evicted loss") }
    :: d_step { shard[s].moveKept -> shard[s].moveKept = 0; reach("an evicted redirect") }
#endif

#ifndef NO_ADMIN
    :: d_step { serves(s) && shard[s].hold == LIVE ->
        excused = shard[s].covered;
        keep(shard[s].lossKept);
        raiseEpoch(s);
        endHold(s);
        reach("a forced release") }
    /* A revocation need not reach the other shard. */
    :: d_step { shard[s].hold == LIVE ->
        excused = shard[s].covered;
        endRegistration(s);
        shard[s].hold = (shard[s].name == INCOMING -> REVOKED : shard[s].hold);
        reach("a revocation") }
#endif
    od
}
