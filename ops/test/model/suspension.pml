/* The suspension of the session's hold (H15 to H18). Its deadline can pass at any time. */

#ifdef SUSPEND
bit suspended;
/* The rival was granted the lock since the client, within its lease, last learned of its hold by name. Unlike taken,
   this is not reset by a recovery. */
bit interrupted;
short isolatedTag;  /* the tag that the old region of a promoted name still confirms, or 0 */

#define setInterrupted(value) interrupted = value
#define endSuspension() suspended = 0; interrupted = 0

inline resume() {
    check(RESUMPTION, !interrupted);
    suspended = 0
}

/* H17. A delayed result does not resume the hold: if its request followed the deadline, it proves what a prompt one
   would have proved then. */
inline resumeByPromptResult() {
    if
    :: suspended && prompt.next ->
        resume();
        if
        :: prompt.next == tag -> mark("a resumption")
#if !defined(RECOVERY) || SPANS == 0
        :: else -> mark("a resumption with the next tag")
#else
        :: else
#endif
        fi
    :: else
    fi
}

/* Before a promotion, the admin waits until the suspension has ended. SHORT_WAIT covers only the lease. */
#ifdef SHORT_WAIT
#define waitIsOver (!held || suspended)
#else
#define waitIsOver (!held)
#endif

proctype suspension() {
end:
    do
    :: d_step { held && tag && !suspended -> suspended = 1 }
    :: d_step { suspended -> held = 0; tag = 0; taken = 0; endSuspension() }
    :: d_step { suspended && tag == isolatedTag && tag -> resume() }
    :: d_step { suspended && interrupted -> mark("a second holder during a suspension") }
#ifdef RECOVERY
    :: d_step { suspended && interrupted && shard[0].name == SERVED && shard[0].token == held ->
        mark("a revived hold") }
#endif
    od
}
#else
#define suspended false
#define setInterrupted(value) skip
#define endSuspension() skip
#define resumeByPromptResult() skip
#endif

/* H18 */
#ifdef NAME_SUSPENDED
#define maySendName true
#else
#define maySendName (!suspended)
#endif
#if defined(NAME_SUSPENDED) || defined(LATE_NAMING)
#define mayUseName true
#else
#define mayUseName (!suspended)
#endif
