/* A session holds a lock that migrates between two shards. See README.md. */

#ifndef SPANS
#define SPANS 2  /* the number of Freezes and promotions */
#endif
#ifndef GRANTS
#define GRANTS 1  /* to the session */
#endif
#ifndef LOSSES
#define LOSSES 1  /* the number of shards that lose their quorum */
#endif

mtype = { EXCLUSION, TOKENS, SINGLE_OWNER, MAP_OWNER, RESUMPTION, EXPIRY };

#ifdef PROPERTY
#define check(property, holds) assert(property != PROPERTY || (holds))
#else
#define check(property, holds) assert(holds)
#endif

/* A search that finds no violation must pass every such marker, or the test fails. Spin's own report of unreached
   statements omits those in a d_step. */
#define mark(what) c_code { static int seen; if (!seen) { seen = 1; puts("reached: " what); } }
/* RESUMPTION does not depend on time, so SUSPEND never reaches T, and has markers of its own. */
#ifdef SUSPEND
#define reach(what) skip
#else
#define reach(what) mark(what)
#endif
#if SPANS > 0
#define reachInSpan(what) reach(what)
#else
#define reachInSpan(what) skip
#endif

#ifdef CHECKPOINTS
#include "checkpoint.pml"
#else
#include "tag_state.pml"
#include "shard.pml"
#include "migration.pml"
#include "suspension.pml"
#include "tags.pml"
#ifdef RECOVERY
#include "recovery.pml"
#endif

proctype coverage() {
end:
    do
    :: d_step { promised && step == REJECTED -> reachInSpan("a lease in an aborted span") }
    :: d_step { promised && shard[1].name == SERVED && shard[1].hold == LIVE -> reachInSpan("a lease after a move") }
    :: d_step { sent && taken && !excused && shard[1].name == SERVED -> reachInSpan("a second holder after a move") }
    :: d_step { sent && taken && !excused -> reach("a second holder") }
#if SPANS > 1
    :: d_step { promised && shard[1].name == FROZEN && shard[0].hold == LIVE -> reach("a lease in a move back") }
#endif
    od
}

inline startShard(id) {
    run leader(id);
    run client(id);
    run tagShard(id);
    run rival(id);
#ifdef RECOVERY
    run recovery(id);
#endif
}

init {
    atomic {
        shard[0].name = SERVED;
        shard[0].hold = LIVE;
        register(0);
        startClient();
#ifdef RECOVERY
        replicate(0);
#endif
        startShard(0);
#if SPANS > 0
        startShard(1);
        run migration();
#endif
#ifdef SUSPEND
        run suspension()
    }
#else
        run coverage()
    }
    sent = 1
#endif
}
#endif
