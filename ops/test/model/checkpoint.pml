/* One registration's lease across leader changes (W6, W7). Every time is relative to the present, so that runs of any
   length have finitely many states. */

#define TTL 4
#define INTERVAL 1  /* timeEntryInterval */
#define UNSET 255

#define minus(a, b) ((a) > (b) -> (a) - (b) : 0)
#define least(a, b) ((a) < (b) -> (a) : (b))
#define most(a, b) ((a) > (b) -> (a) : (b))

mtype = { SET, CLEAR, TIME };

byte promised;          /* the lease on which the client relies */
byte logged = UNSET;    /* the committed checkpoint, less the leader time of the last entry */
byte survivor = UNSET;  /* the same at a lagging replica */
bit expired;

/* The leader's memory. */
bit leading = 1;
byte deadline = TTL;
byte applied = UNSET;     /* the committed checkpoint, less the current leader time */
byte proposed = UNSET;    /* the same for a checkpoint in flight */
byte renewal;             /* the lease of a renewal that awaits its ReadIndex round */
byte deferred, clearing;  /* the same for those that await the next CLEAR, and the one in flight */
bit inherited;            /* the registration was not renewed in this term */
byte sinceEntry;          /* the time since the start of the term or its last proposal, up to INTERVAL */

/* The entry in flight. */
mtype entry;
byte entryValue;  /* the value of logged once it commits */
bit oldEpoch;

/* The time since the last renewal in which a leader has worked, without the last INTERVAL of each term, and that
   remainder of this term. */
byte counted, uncounted;

#define checkpoint least(applied, proposed)

#ifdef NO_INHERITED_CHECKPOINT
#define setIsDue false
#else
#define setIsDue (inherited && checkpoint == UNSET && sinceEntry == INTERVAL)
#endif
#ifdef NO_TIME_ENTRIES
#define timeIsDue false
#else
#define timeIsDue (checkpoint != UNSET && sinceEntry == INTERVAL)
#endif

#if defined(RENEW_BEYOND)
#define mayRenew true
#elif defined(RENEW_DURING_SET)
#define mayRenew (logged == UNSET)
#elif defined(RENEW_DURING_CLEAR)
#define mayRenew (checkpoint == UNSET || entry == CLEAR)
#else
#define mayRenew (checkpoint == UNSET)
#endif

#ifdef GRANT_BEYOND
#define reported deadline
#else
#define reported least(deadline, checkpoint)
#endif

/* How much too long a grant's lease is if the leader measures the checkpoint from the time of the proposal. */
#ifdef GRANT_FROM_PROPOSAL
#define EXCESS 1
#else
#define EXCESS 0
#endif

inline restartCount() { counted = 0; uncounted = 0 }

inline elapse() {
    promised = minus(promised, 1);
    renewal = minus(renewal, 1);
    deferred = minus(deferred, 1);
    clearing = minus(clearing, 1);
    applied = (applied == UNSET -> UNSET : minus(applied, 1));
    proposed = (proposed == UNSET -> UNSET : minus(proposed, 1));
    sinceEntry = (leading -> least(sinceEntry + 1, INTERVAL) : 0)
}

#define propose(kind, value) entry = kind; entryValue = value; sinceEntry = 0

inline dropEntry() { entry = 0; entryValue = 0; oldEpoch = 0; proposed = UNSET; clearing = 0 }

inline stepDown() {
    leading = 0; deadline = 0; applied = UNSET; proposed = UNSET; renewal = 0; deferred = 0;
    inherited = 0; sinceEntry = 0; uncounted = 0
}

active proctype lease() provided (!expired) {
end:
    do
    /* A working leader lets no time pass while it has something to commit. */
    :: d_step { leading && deadline && !entry && !deferred && !setIsDue && !timeIsDue ->
        elapse(); deadline--;
        if
        :: uncounted < INTERVAL -> uncounted++
        :: else -> counted = least(counted + 1, 2 * TTL)
        fi;
        check(EXPIRY, counted + uncounted <= 2 * TTL) }
    :: d_step { elapse(); deadline = minus(deadline, 1) }
    /* A process pause extends the deadline, but not the checkpoint. */
    :: d_step { leading -> elapse() }

    :: d_step { leading && mayRenew -> deadline = TTL; renewal = TTL; inherited = 0; restartCount() }
    :: d_step { leading && !mayRenew -> deadline = TTL; deferred = TTL; inherited = 0; restartCount() }
    :: d_step { renewal -> promised = most(promised, renewal); renewal = 0 }
    /* A grant, or a hold check that does not renew. */
    :: d_step { leading -> promised = most(promised, reported) }
    /* A leader proposes a grant and pauses before it is ready. It starts its clock only after it has been deposed. */
    :: d_step { !leading && !entry -> promised = most(promised, least(TTL, logged + EXCESS)) }

    /* A planned transfer can cause a checkpoint at any time. */
    :: d_step { leading && !entry -> proposed = deadline; propose(SET, proposed) }
    :: d_step { leading && !entry && timeIsDue -> propose(TIME, checkpoint) }
    :: d_step { leading && !entry && deferred -> clearing = deferred; deferred = 0; propose(CLEAR, UNSET) }
    /* An entry can also commit after its leader has failed. */
    :: d_step { entry ->
        logged = (oldEpoch || entry == TIME && logged == UNSET -> UNSET : entryValue);
        applied = (logged == UNSET -> UNSET : (entry == SET -> proposed : applied));
        promised = most(promised, clearing);
        dropEntry() }

    :: d_step { leading -> stepDown() }
    :: d_step { !leading ->
        dropEntry(); leading = 1; inherited = 1; applied = logged; deadline = least(TTL, logged) }

    /* An Activate that precedes the entry in flight brings a hold that its source has just renewed. */
    :: d_step { leading ->
#ifndef IMPORT_KEEPS_CHECKPOINT
        logged = UNSET; applied = UNSET;
#endif
#ifndef SET_IGNORES_EPOCH
        oldEpoch = (entry == SET);
#endif
        promised = TTL; deadline = TTL; restartCount() }

    /* A recovery. */
#ifdef RECOVERY_KEEPS_CHECKPOINT
    :: d_step { survivor = logged }
#endif
    :: d_step { stepDown(); dropEntry(); logged = survivor; restartCount() }

    :: d_step { leading && !deadline -> check(EXCLUSION, !promised); expired = 1 }

    :: d_step { leading && inherited && !logged -> mark("an expiry at a checkpoint") }
    :: d_step { renewal && logged != UNSET -> mark("a checkpoint during a renewal") }
    :: d_step { leading && deadline > checkpoint -> mark("a deadline beyond its checkpoint") }
    :: d_step { !leading && entry == CLEAR -> mark("a failover before a checkpoint is cleared") }
    :: d_step { counted + uncounted == 2 * TTL - INTERVAL -> mark("a lease of almost two TTLs") }
    od
}
