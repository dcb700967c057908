/* A session that renews by tag, and a rival. Comments cite docs/internals/sessions.md and
   docs/reference/client-protocol.md. */

/* A recovery jumps to this epoch. The shard does not know what the skipped ones affected. */
#define RECOVERED_EPOCH 128

byte grants;
byte lastToken;  /* the highest token of the lock so far */
bit otherLost;   /* the session has lost its second hold */

/* The map's token mark comes from a clock that tokens do not overtake. */
#define tokenMark lastToken

inline startClient() {
    grants = 1; lastToken = 1;
    shard[0].counter = 1; shard[0].token = 1;
    held = 1;
#ifndef BY_NAME
    tag = currentTag(0)
#endif
}

inline issueToken(id) {
    shard[id].counter++;
    check(TOKENS, shard[id].counter > lastToken);
    lastToken = shard[id].counter
}

#define grantable(s) (up(s) && shard[s].name == SERVED && shard[s].hold == NONE)

inline grant() {
    if
    :: !shard[s].reg -> register(s); renew(s)  /* T1 */
    :: shard[s].idle ->                        /* T8 */
        shard[s].idle = 0;
#ifndef NO_FIRST_HOLD_LEASE
        renew(s)
#endif
    :: else
    fi;
    grants++;
    issueToken(s);
    shard[s].hold = LIVE;
    shard[s].token = shard[s].counter;
    shard[s].uncollected = 1
}

/* The client stops acting as holder (H4, H10), and ignores later results that name the hold. */
inline abandon() {
    held = 0; tag = 0; taken = 0;
    endSuspension();
    if
    :: late.named -> clear(late)
    :: else
    fi
}

inline learnGrant() {
    abandon();
    held = shard[s].token;
    tag = currentTag(s);
    resetEpochs()
}

#define knows(t) (canRenew(s) && isLive(t, s) && epochOf(t) <= shard[s].epoch)
#define skipped(t) (epochOf(t) < RECOVERED_EPOCH && shard[s].epoch >= RECOVERED_EPOCH)

/* T5 and T6, for a tag that the shard knows. Any other tag affects all holds, and so extends none. */
inline keepAlive(msg, t, cached) {
    renew(s);
    if
    :: t == currentTag(s) -> msg.next = t
    :: t != currentTag(s) && (!cached || skipped(t)) ->
#ifdef MISS_AFFECTS_NONE
        msg.next = currentTag(s);
#endif
        reach("a cache miss")
    :: else ->
        if
        :: shard[s].removedAt > epochOf(t) -> reach("an affected hold")
        :: else -> msg.next = currentTag(s)
        fi
    fi;
    if
    :: msg.next -> msg.listed = t; msg.current = sent
    :: else
    fi
}

#if defined(HOLD_CHECK_ANY_TOKEN)
#define matches(s) (!shard[s].uncollected)
#elif defined(HOLD_CHECK_UNCOLLECTED)
#define matches(s) (shard[s].token == held)
#else
#define matches(s) (shard[s].token == held && !shard[s].uncollected)
#endif
#define finds(s) (held && canRenew(s) && shard[s].hold == LIVE && matches(s))

/* T7. The states lost and unknown extend nothing. */
inline holdCheck(msg) {
    renew(s);
    msg.named = 1; msg.next = currentTag(s); msg.current = sent
}

inline coverRenewal(msg) {
    if
    :: msg.listed && msg.next != tag -> reach("an unaffected hold that takes the next tag")
    :: msg.named && msg.next >> 8 == tag >> 8 && msg.next < tag -> reach("a result with an older tag")
#ifndef COMPACT
    :: msg.listed && msg.next == tag && (tag >> 8 & 15) > 1 -> reach("a renewal in a second registration")
#endif
    :: else
    fi;
#ifdef RECOVERY
    if
    :: msg.listed && epochOf(tag) >= RECOVERED_EPOCH -> reach("a renewal by tag after a recovery")
    :: else
    fi
#endif
}

/* H5 and H6. The client does not order the results. */
inline receive(msg) {
    if
    :: held && msg.next && (msg.named -> mayUseName : msg.listed == tag) ->
        setInterrupted(interrupted && (suspended || !msg.named));
#ifndef BY_NAME
        coverRenewal(msg);
        tag = msg.next;
#endif
        if
        :: msg.current -> promise(); tag = 0; clear(late)
        :: else
        fi
    :: else
    fi;
    clear(msg);
    resetEpochs()
}

inline receivePrompt() {
    resumeByPromptResult();
    receive(prompt)
}

proctype client(bit s) provided (!promised && !excused) {
end:
    do
#if GRANTS > 1
    /* A new acquire, or a delayed copy of the first one, is granted. */
    :: d_step { grantable(s) && grants < GRANTS && (shard[s].reg || mayRegister(s)) -> grant() }
    /* The response is lost, or belongs to a delayed copy. The hold is then an orphan. */
    :: d_step { up(s) && serves(s) && shard[s].hold == LIVE && shard[s].uncollected && shard[s].token != held ->
        shard[s].uncollected = 0 }
    /* The response to the acquire, or a poll, returns the grant. */
    :: d_step { up(s) && serves(s) && shard[s].hold == LIVE && shard[s].uncollected ->
        shard[s].uncollected = 0;
        learnGrant() }

    /* The client's own release, or its cancel of an orphan, raises no epoch. */
    :: d_step { up(s) && serves(s) && shard[s].hold == LIVE && shard[s].token == held && grants < GRANTS ->
        abandon(); dropHold(s); reach("a release") }
    :: d_step { up(s) && serves(s) && shard[s].hold == LIVE && shard[s].token != held -> dropHold(s) }
#endif

    :: d_step { finds(s) && maySendName -> holdCheck(prompt); receivePrompt() }
#ifndef BY_NAME
    :: d_step { knows(tag) -> keepAlive(prompt, tag, true); receivePrompt() }
    :: d_step { knows(tag) -> keepAlive(prompt, tag, false); receivePrompt() }

    /* A result that extends the lease to T + TTL is not delayed, because that could only postpone the promise. */
    :: d_step { !late.next && !sent && knows(tag) && tag != currentTag(s) -> keepAlive(late, tag, true) }
    :: d_step { !late.next && !sent && finds(s) && maySendName -> holdCheck(late) }
    /* The request lists the tag of another hold, which this one may take before the result arrives. */
    :: d_step { !late.next && sent && canRenew(s) && tag != currentTag(s) -> keepAlive(late, currentTag(s), true) }
    :: d_step { s == 0 && late.next -> receive(late) }
#endif
    od
}

/* Further steps of a shard. Some are omitted with RECOVERY, which shortens that search. */
proctype tagShard(bit s) provided (up(s) && !excused) {
end:
    do
#if GRANTS > 1
#ifndef RECOVERY
    /* T8. An empty registration forgets its deadline, although its tag is still renewed. */
    :: d_step { canRenew(s) && shard[s].hold != LIVE && !shard[s].idle -> shard[s].idle = 1; shard[s].covered = 0 }
#endif

    /* T9. This step omits the epoch event of T4, which shows that no lease depends on that event. */
    :: d_step { serves(s) && shard[s].hold == LIVE && shard[s].uncollected ->
        dropHold(s); reach("the timeout of an uncollected grant") }
#endif

#if !defined(RECOVERY) || SPANS == 0
    /* The session loses its hold of a second lock. */
    :: d_step { !otherLost && shard[s].hold == LIVE && epochMatters(s) -> otherLost = 1; raiseEpoch(s) }
#endif

    /* A caller with the session ID and the token, but not the acquire's ID, releases the hold. */
    :: d_step { serves(s) && mayCutShort(s) ->
#ifndef NO_RELEASE_EPOCH
        reportRemoval(s);
#endif
        dropHold(s) }

#ifdef GATEWAY_CANCELS
    /* A gateway whose caller has disconnected cancels under the caller's ID, although a retry was granted. */
    :: d_step { serves(s) && shard[s].hold == LIVE -> dropHold(s) }
#endif

#if !defined(RECOVERY) && !defined(NO_ADMIN)
    /* A promotion, which counts as a span. The old shard serves nothing until it has applied its assignment. */
    :: d_step { step == IDLE && spans < SPANS && shard[s].name == SERVED && mayCutShort(s) ->
        spans++;
#ifndef NO_ASSIGN_EPOCH
        reportRemoval(s);
#endif
        dropHold(s);
        shard[s].name = ABSENT;
        src = other(s);
        shard[src].name = SERVED;
#ifndef NO_ASSIGN_COUNTER
        shard[src].counter = tokenMark;
#endif
        reachInSpan("a promotion") }
#ifdef SUSPEND
    /* The old shard instead restarts in isolation, and keeps its state. */
    :: d_step { step == IDLE && spans < SPANS && shard[s].name == SERVED && shard[s].reg && waitIsOver ->
        spans++;
        isolatedTag = currentTag(s);
        unregister(s);
        dropHold(s);
        shard[s].name = ABSENT;
        src = other(s);
        shard[src].name = SERVED;
        shard[src].counter = tokenMark;
        mark("a promotion with an isolated region") }
#endif
#endif
    od
}

/* A second client. The protection of its lease is that of the first client with the roles exchanged, so its hold does
   not migrate, and can end at any time. */
proctype rival(bit s) provided (up(s) && !excused) {
end:
    do
    :: d_step { held && !taken && grantable(s) ->
        issueToken(s); shard[s].hold = RIVAL; taken = 1; setInterrupted(1); checkExclusion() }
    :: d_step { shard[s].hold == RIVAL -> shard[s].hold = NONE }
    od
}
