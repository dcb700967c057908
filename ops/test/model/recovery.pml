/* The placement map, permanent quorum loss, and recovery from a survivor that lags by any number of entries. */

typedef Survivor {
    bit owned;   /* it owns the name */
    byte token;  /* of the session's hold, or 0 */
    byte reg;
    byte epoch;
    byte counter;
    bit uncollected
}

Survivor survivor[2];
bit lost[2];     /* the shard has lost its quorum before */
bit waiting[2];  /* it restarts once its peer in the migration has reported */
bit sealed;      /* the peer has applied the seal */
bit claimed;     /* the peer reports that it owns the name */

#define mayFail(s) (!lost[s] && lost[other(s)] < LOSSES)

/* The survivor decides only while the map has not recorded a move in progress. */
#define owns(s) (migrating && owner == from -> survivor[s].owned : owner == s)

/* A survivor records only what the recovery does not overwrite, which shortens the search. */
inline replicate(id) {
    survivor[id].owned = shard[id].name != ABSENT;
    survivor[id].token = (shard[id].hold == LIVE -> shard[id].token : 0);
    survivor[id].uncollected = shard[id].uncollected;
    survivor[id].reg = shard[id].reg;
#ifdef NO_EPOCH_JUMP
    survivor[id].epoch = shard[id].epoch;
#endif
#ifdef NO_RECOVERY_COUNTER
    survivor[id].counter = shard[id].counter;
#endif
}

inline restoreRegistration(id) {
    shard[id].reg = survivor[id].reg;
#ifdef NO_EPOCH_JUMP
    shard[id].epoch = survivor[id].epoch;
#else
    shard[id].epoch = RECOVERED_EPOCH;
#endif
    shard[id].removedAt = 0;
    shard[id].expiring = 0;
    renew(id)
}

inline restart(id) {
    shard[id].down = 0;
    shard[id].name = (owns(id) -> SERVED : ABSENT);
#ifdef NO_RECOVERY_COUNTER
    shard[id].counter = survivor[id].counter;
#else
    shard[id].counter = tokenMark;
#endif
    dropHold(id);
    if
    :: survivor[id].reg -> restoreRegistration(id)
    :: else -> unregister(id)
    fi;
    if
    :: shard[id].name == SERVED && survivor[id].token ->
        shard[id].hold = LIVE;
        shard[id].token = survivor[id].token;
        shard[id].uncollected = survivor[id].uncollected
    :: shard[id].name == ABSENT && survivor[id].token -> reachInSpan("a survivor that missed the move")
    :: else
    fi;
    /* The recovery discards the grants that the survivor has missed, whether the rival's or the client's. A grant whose
       collection it has missed can time out. */
    if
    :: shard[id].name == ABSENT
    :: shard[id].name == SERVED && shard[id].token == held && !shard[id].uncollected -> taken = 0
    :: shard[id].name == SERVED && shard[id].token == held && shard[id].uncollected -> taken = 0; excused = sent
    :: else -> excused = sent; reach("a survivor that missed the hold")
    fi;
    survivor[id].owned = 0; survivor[id].token = 0; survivor[id].reg = 0;
    survivor[id].epoch = 0; survivor[id].counter = 0; survivor[id].uncollected = 0
}

proctype recovery(bit s) provided (!excused) {
end:
    do
    /* The map begins a migration, records its progress and completes it. */
    :: d_step { !migrating && up(0) && up(1) && owner == s && spans < SPANS -> migrating = 1; from = s }
    :: d_step { migrating && from == s && shard[s].name == ABSENT && !waiting[0] && !waiting[1] -> owner = other(s) }
    :: d_step { migrating && step == IDLE && src == s && !waiting[0] && !waiting[1] ->
        owner = s; migrating = 0; from = 0 }

    :: d_step { mayFail(s) -> replicate(s) }
    :: d_step { mayFail(s) -> lost[s] = 1; shard[s].down = 1 }

    /* RecoverShard. */
    :: d_step { !up(s) && !migrating -> restart(s) }
#ifdef RECOVER_ALONE
    :: d_step { !up(s) && migrating -> finishSpan(); restart(s) }
#else
    :: d_step { !up(s) && migrating && !waiting[0] && !waiting[1] -> waiting[s] = 1 }
#if LOSSES > 1
    /* The second end restarts at once. A report that it sent earlier is void. */
    :: d_step { !up(s) && waiting[other(s)] ->
        sealed = 0; claimed = 0; finishSpan(); restart(s); reach("the loss of both ends") }
#endif

    /* The peer refuses all later steps of the migration, and unfreezes its span with a full TTL. */
    :: d_step { up(s) && waiting[other(s)] && !sealed ->
        sealed = 1;
#ifndef NO_FENCE
        finishSpan();
#endif
        if
        :: shard[s].name == INCOMING -> activate(s, sent); reachInSpan("a seal at the destination")
        :: shard[s].name == FROZEN && shard[s].hold == LIVE ->
            renew(s); raiseEpoch(s); unfreeze(s); reachInSpan("a seal at the source")
        /* The hold has ended here, but the lost destination may have renewed it by name. */
        :: shard[s].name == FROZEN && shard[s].hold != LIVE -> excused = shard[other(s)].covered; unfreeze(s)
        :: else
        fi;
        claimed = shard[s].name == SERVED }

    /* The map gives the waiting shard the name unless the peer has it. A recorded move stands. */
    :: d_step { waiting[s] && sealed ->
        owner = (owner != from -> owner : (claimed -> other(s) : s));
        src = owner;
        waiting[s] = 0; sealed = 0; claimed = 0; migrating = 0; from = 0;
        finishSpan();
        restart(s) }
#endif

    :: d_step { s == 0 && up(0) && up(1) ->
        check(SINGLE_OWNER, shard[0].name != SERVED || shard[1].name != SERVED);
        check(MAP_OWNER, migrating || shard[owner].name == SERVED && shard[other(owner)].name == ABSENT) }
    od
}
