/* The state of the two shards, and the steps that a shard takes on its own. */

/* The lock name in one shard. It is FROZEN at the source of a migration, and INCOMING at the destination. */
mtype = { ABSENT, SERVED, FROZEN, INCOMING };
/* The session's hold in one shard. A frozen span retains it if its registration ENDED or was REVOKED at the
   destination. Without it the lock is free, DELAYED until T + TTL, or held by the RIVAL. */
mtype = { NONE, LIVE, ENDED, REVOKED, DELAYED, RIVAL };

typedef Shard {
    bit down;      /* the shard has lost its quorum */
    mtype name = ABSENT;
    mtype hold = NONE;
    byte reg;      /* the session's live registration, or 0 */
    byte epoch;

    byte counter;     /* the last token that the shard has issued */
    byte token;       /* of the session's hold */
    bit uncollected;  /* no poll has returned the hold yet */
    byte removedAt;   /* the epoch of the last event that removed a hold of this lock */
    bit idle;         /* the registration has no deadline */

    /* The leader's memory. */
    bit covered;   /* the registration's deadline is T + TTL or later */
    bit expiring   /* an Expire is in flight */
}

Shard shard[2];
byte lastReg[2];

bit sent;      /* the time is T or later */
bit promised;  /* the client relies on the hold until T + TTL */
bit taken;     /* another session has been granted the lock since */
bit excused;   /* a recovery has cut a lease short, which ends the run */

#define other(s) (1 - (s))
#define up(s) (!shard[s].down)
#define reachable(s) (up(s) && shard[s].reg)
#define canRenew(s) (reachable(s) && !shard[s].expiring)
/* EXCLUSION exempts a lease that is running when a third party ends the hold, so the search omits those runs. */
#define mayCutShort(s) (shard[s].hold == LIVE && !shard[s].covered)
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

#ifdef COMPACT
#define mayRegister(s) true
#else
#define mayRegister(s) (lastReg[s] < 2)
#define epochMatters(s) true
#endif

inline raiseEpoch(s) {
    shard[s].epoch = (shard[s].reg && epochMatters(s) -> shard[s].epoch + 1 : shard[s].epoch);
    shard[s].expiring = 0  /* the Expire names the previous epoch (W5) */
}

/* T4 */
inline reportRemoval(s) {
    raiseEpoch(s);
    shard[s].removedAt = shard[s].epoch
}

inline register(s) {
#if defined(COMPACT) || defined(REUSE_REGISTRATION)
    shard[s].reg = 1;
#else
    lastReg[s]++;
    shard[s].reg = lastReg[s];
#endif
    shard[s].epoch = 1
}

inline unregister(s) {
#ifdef COMPACT
    eraseTags(s);
#endif
    shard[s].reg = 0; shard[s].epoch = 0; shard[s].removedAt = 0;
    shard[s].idle = 0; shard[s].covered = 0; shard[s].expiring = 0
}

inline renew(s) {
    shard[s].covered = sent && !shard[s].idle
}

inline checkExclusion() {
    check(EXCLUSION, !(promised && taken) || excused)
}

inline promise() {
    promised = 1;
    checkExclusion()
}

inline dropHold(s) {
    shard[s].hold = NONE; shard[s].token = 0; shard[s].uncollected = 0
}

inline endRegistration(s) {
    unregister(s);
    if
    :: shard[s].hold == LIVE && shard[s].name == SERVED -> dropHold(s)
    :: frozenHold(s) -> shard[s].hold = ENDED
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
    :: d_step { shard[s].expiring && !spared(s) -> endRegistration(s); reachInSpan("an expiry in a frozen span") }
    /* If the registration has other holds, they expire, and the incoming hold joins a new registration. */
    :: d_step { shard[s].expiring && spared(s) && mayRegister(s) ->
        unregister(s); register(s); reachInSpan("an expiry that spares an incoming hold") }

    /* The Expire has no effect, or a new leader restores the deadline from a lease checkpoint. */
    :: d_step { shard[s].expiring -> shard[s].expiring = 0 }
    /* A new leader starts with a full TTL. */
    :: d_step { shard[s].reg && !shard[s].covered -> shard[s].expiring = 0; renew(s) }

    /* The idle timeout disregards the deadline. */
    :: d_step { shard[s].reg && shard[s].hold != LIVE -> unregister(s); reach("an idle timeout") }

#ifndef NO_ADMIN
    :: d_step { serves(s) && mayCutShort(s) ->
#ifndef NO_FORCE_EPOCH
        reportRemoval(s);
#endif
        dropHold(s);
        reach("a forced release") }
    /* A revocation need not reach the other shard. */
    :: d_step { mayCutShort(s) ->
        endRegistration(s);
        shard[s].hold = (shard[s].name == INCOMING -> REVOKED : shard[s].hold);
        reach("a revocation") }
#endif
    od
}
