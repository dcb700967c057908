/* The placement map, permanent quorum loss, and recovery from a survivor that lags by any number of entries. */

typedef Survivor {
    bit owned;  /* it owns the name */
    bit held;   /* it has the hold */
    bit reg     /* it has a registration */
}

Survivor survivor[2];
bit lost[2];     /* the shard has lost its quorum before */
bit waiting[2];  /* it restarts once its peer in the migration has reported */
bit sealed;      /* the peer has applied the seal */
bit claimed;     /* the peer reports that it owns the name */

/* The survivor decides only while the map has not recorded a move in progress. */
#define owns(s) (migrating && owner == from -> survivor[s].owned : owner == s)

inline replicate(id) {
    survivor[id].owned = shard[id].name != ABSENT;
    survivor[id].held = shard[id].hold == LIVE;
    survivor[id].reg = shard[id].reg
}

inline restart(id) {
    shard[id].down = 0;
    shard[id].name = (owns(id) -> SERVED : ABSENT);
    unregister(id);
    if
    :: survivor[id].reg -> register(id); renew(id)
    :: else
    fi;
    if
    :: shard[id].name == ABSENT && survivor[id].held -> shard[id].hold = NONE; reach("a survivor that missed the move")
    :: shard[id].name == ABSENT && !survivor[id].held -> shard[id].hold = NONE
    :: shard[id].name == SERVED && survivor[id].held -> shard[id].hold = LIVE; free = 0
    :: else -> excused = sent; endHold(id); reach("a survivor that missed the hold")
    fi;
    survivor[id].owned = 0; survivor[id].held = 0; survivor[id].reg = 0
}

proctype recovery(bit s) provided (!excused) {
end:
    do
    /* The map begins a migration, records its progress and completes it. */
    :: d_step { !migrating && up(0) && up(1) && owner == s && spans < SPANS -> migrating = 1; from = s }
    :: d_step { migrating && from == s && shard[s].name == ABSENT && !waiting[0] && !waiting[1] -> owner = other(s) }
    :: d_step { migrating && step == IDLE && src == s && !waiting[0] && !waiting[1] ->
        owner = s; migrating = 0; from = 0 }

    :: d_step { !lost[s] -> replicate(s) }
    :: d_step { !lost[s] -> lost[s] = 1; shard[s].down = 1 }

    /* RecoverShard. */
    :: d_step { !up(s) && !migrating -> restart(s) }
#ifdef RECOVER_ALONE
    :: d_step { !up(s) && migrating -> finishSpan(); restart(s) }
#else
    :: d_step { !up(s) && migrating && !waiting[0] && !waiting[1] -> waiting[s] = 1 }
    /* The second end restarts at once. A report that it sent earlier is void. */
    :: d_step { !up(s) && waiting[other(s)] ->
        sealed = 0; claimed = 0; finishSpan(); restart(s); reach("the loss of both ends") }

    /* The peer refuses all later steps of the migration, and unfreezes its span with a full TTL. */
    :: d_step { up(s) && waiting[other(s)] && !sealed ->
        sealed = 1;
#ifndef NO_FENCE
        finishSpan();
#endif
        if
        :: shard[s].name == INCOMING -> activate(s, sent); reach("a seal at the destination")
        :: shard[s].name == FROZEN && shard[s].hold == LIVE ->
            renew(s); raiseEpoch(s); unfreeze(s); reach("a seal at the source")
        /* The hold has ended here, but the lost destination may have renewed it by name. */
        :: shard[s].name == FROZEN && shard[s].hold != LIVE -> excused = shard[other(s)].covered; unfreeze(s)
        :: else
        fi;
        claimed = shard[s].name == SERVED }

    /* The map gives the waiting shard the name unless the peer claims it. A recorded move stands. */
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
