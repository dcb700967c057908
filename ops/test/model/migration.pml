/* The migration of a span. Messages may be lost, repeated and delayed, so a step is enabled from the moment at which
   its message can first be sent until the receiver's log rejects it. */

/* The last step of the span that either shard has committed. */
mtype = { IDLE, EXPORTED, IMPORTED, REJECTED, PURGED };

mtype step = IDLE;
bit src;
byte spans;
bit remainder;  /* the lease that the source hands over lasts until T + TTL */

#define dst other(src)

#ifdef RECOVERY
/* The placement map. */
bit owner;
bit migrating, from;
#define driven (migrating && from == src && up(src) && up(dst))
#else
#define driven true
#endif

inline unfreeze(s) {
    shard[s].name = SERVED;
    if
    :: shard[s].hold == ENDED || shard[s].hold == REVOKED -> dropHold(s)
    :: else
    fi
}

inline activate(id, lease) {
    if
    :: shard[id].hold == LIVE ->
        shard[id].covered = shard[id].covered || lease;
#ifndef NO_ACTIVATE_EPOCH
        raiseEpoch(id)
#endif
#if !defined(NO_ADMIN) && !defined(NO_REVOKED_DELAY)
    /* The hold ends, but the lock is delayed by the lease. */
    :: shard[id].hold == REVOKED && lease ->
        dropHold(id); shard[id].hold = DELAYED; reachInSpan("a delay after a revocation")
#endif
    :: else
    fi;
    unfreeze(id)
}

inline import(state) {
    step = IMPORTED;
    shard[dst].name = INCOMING;
    shard[dst].hold = state;
    shard[dst].token = shard[src].token;
    shard[dst].uncollected = shard[src].uncollected;
#ifndef NO_IMPORT_COUNTER
    shard[dst].counter = (shard[src].counter > shard[dst].counter -> shard[src].counter : shard[dst].counter);
#endif
    if
    :: shard[dst].hold == LIVE && !shard[dst].reg -> register(dst)
    :: shard[dst].hold == LIVE && shard[dst].reg -> shard[dst].idle = 0
    :: else
    fi
}

inline finishSpan() {
    step = IDLE;
    remainder = 0
}

proctype migration() provided (!excused) {
end:
    do
    /* Freeze. */
    :: d_step { step == IDLE && driven && spans < SPANS && shard[src].name == SERVED && shard[src].hold == LIVE ->
        spans++;
        step = EXPORTED;
        shard[src].name = FROZEN }

    /* Import. The export precedes or follows the end of the source's registration. */
    :: d_step { step == EXPORTED && up(dst) -> import(LIVE) }
    :: d_step { step == EXPORTED && up(dst) && shard[src].hold == ENDED -> import(ENDED) }
#ifndef NO_ADMIN
    /* The destination has the tombstone of a revocation, unless that was evicted. */
    :: d_step { step == EXPORTED && up(dst) && !shard[dst].reg -> import(REVOKED) }
#endif

    /* RejectSpan and Unfreeze. */
    :: d_step { step == EXPORTED && up(dst) -> step = REJECTED }
    :: d_step { step == REJECTED && up(src) -> unfreeze(src); finishSpan() }

    /* Purge. */
    :: d_step { step == IMPORTED && up(src) ->
        step = PURGED;
#ifndef NO_REMAINDER
        remainder = shard[src].covered;
#endif
#ifndef NO_PURGE_EPOCH
        reportRemoval(src);
#endif
        shard[src].name = ABSENT;
        dropHold(src) }

    /* Activate. A new leader of the source has no remainder, and sends a full TTL. */
    :: d_step { step == PURGED && up(dst) -> activate(dst, remainder); finishSpan(); src = dst }
    :: d_step { step == PURGED && up(dst) -> activate(dst, sent); finishSpan(); src = dst }
    od
}
