/* A unary session, as in gateway/core. Its root is a third shard, of which only the links are modelled. */

bit linked[2];  /* the root's active links */

/* The sweep in progress. */
bit sweeping;
bit current;        /* it began at T or later */
bit failed;         /* a probe has reported a loss */
bit found;          /* a probe has added the hold to the checksum */
bit pending[2];     /* a probe of the shard is outstanding */
bit registered[2];  /* a probe has found a registration there */
bit idle[2];        /* the shard has no hold and no loss to report */
bit followed[2];    /* the shard has reported a migration */

#ifdef LEASE_AT_FREEZE
#define answers(s) (shard[s].name == SERVED)
#define migrated(s) (shard[s].moveKept || shard[s].name == FROZEN)
#else
#define answers(s) (shard[s].name != ABSENT)
#define migrated(s) shard[s].moveKept
#endif

#ifdef NO_CHECKSUM
#define confirmed (!failed)
#else
#define confirmed found
#endif

inline endSweep() {
    sweeping = 0; current = 0; failed = 0; found = 0;
    pending[0] = 0; registered[0] = 0; idle[0] = 0; followed[0] = 0;
    pending[1] = 0; registered[1] = 0; idle[1] = 0; followed[1] = 0
}

inline startClient() {
    linked[0] = 1
}

inline stopClient() {
    endSweep();
    linked[0] = 0; linked[1] = 0
}

proctype client(bit s) provided (!promised && !excused) {
end:
    do
    /* A probe that names the hold. */
    :: d_step { sent && answers(s) && canRenew(s) && shard[s].hold == LIVE -> renew(s); promise(); stopClient() }

#ifdef SWEEP
    /* The session acquires another lock in this shard. */
    :: d_step { reachable(s) -> linked[s] = 1 }

    :: d_step { s == 0 && !sweeping -> sweeping = 1; current = sent; pending[0] = linked[0]; pending[1] = linked[1] }

    /* A probe of the sweep. */
    :: d_step { pending[s] && up(s) && !shard[s].expiring ->
        pending[s] = 0;
        if
        :: shard[s].reg -> renew(s)
#ifdef LEASE_AT_FREEZE
        /* The gateway registers the session at the destination of a frozen span. */
        :: !shard[s].reg && followed[other(s)] && shard[other(s)].name == FROZEN -> register(s); renew(s)
#endif
        :: else
        fi;
#ifdef NO_CHECKSUM
        failed = failed || shard[s].lossKept;
#else
        found = found || shard[s].hold == LIVE;
#endif
#ifdef NO_SECOND_PROBE
        registered[s] = shard[s].reg;
#endif
        idle[s] = shard[s].hold == NONE && !shard[s].lossKept;
        if
        :: migrated(s) && !followed[s] ->
            followed[s] = 1;
            pending[other(s)] = pending[other(s)] || !registered[other(s)]
        :: else
        fi }

    /* The sweep updates the links in one command, and responds. */
    :: d_step { s == 0 && sweeping && !pending[0] && !pending[1] ->
        linked[0] = linked[0] && !idle[0] || followed[1];
        linked[1] = linked[1] && !idle[1] || followed[0];
        if
        :: current && confirmed && followed[0] -> reach("a sweep that follows a move"); promise(); stopClient()
        :: current && confirmed && !followed[0] -> promise(); stopClient()
        :: else -> endSweep()
        fi }
#endif
    od
}
