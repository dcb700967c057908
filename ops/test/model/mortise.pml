/* One hold of one session, on a lock that migrates between two shards. See README.md. */

#ifndef SPANS
#define SPANS 2  /* the number of Freezes */
#endif

mtype = { EXCLUSION, RENEWAL, SINGLE_OWNER, MAP_OWNER };

#ifdef PROPERTY
#define check(property, holds) assert(property != PROPERTY || (holds))
#else
#define check(property, holds) assert(holds)
#endif

/* A search that finds no violation must pass every such marker, or the test fails. Spin's own report of unreached
   statements omits those in a d_step. */
#define reach(what) c_code { static int seen; if (!seen) { seen = 1; puts("reached: " what); } }

#include "shard.pml"
#include "migration.pml"
#ifdef STREAM
#include "stream.pml"
#else
#include "unary.pml"
#endif
#ifdef RECOVERY
#if defined(STREAM) || defined(SWEEP)
#error "recovery is modelled only with a client that names its hold"
#endif
#include "recovery.pml"
#endif

proctype coverage() {
end:
    do
    :: d_step { promised && step == REJECTED -> reach("a lease in an aborted span") }
    :: d_step { promised && shard[1].name == SERVED && shard[1].hold == LIVE -> reach("a lease after a move") }
    :: d_step { sent && free && !excused && shard[1].name == SERVED -> reach("a free lock after a move") }
#if SPANS > 1
    :: d_step { promised && shard[1].name == FROZEN && shard[0].hold == LIVE -> reach("a lease in a move back") }
#endif
    od
}

init {
    atomic {
        shard[0].name = SERVED;
        shard[0].hold = LIVE;
        register(0);
        startClient();
        run leader(0);
        run leader(1);
        run migration();
        run client(0);
        run client(1);
#ifdef RECOVERY
        replicate(0);
        run recovery(0);
        run recovery(1);
#endif
        run coverage()
    }
    sent = 1
}
