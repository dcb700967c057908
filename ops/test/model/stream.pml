/* A stream session, as in sdk/core. */

#define DETACHED 2

/* The session's view of its registration in one shard. */
typedef View {
    byte reg;
    byte epoch;     /* of the last inventory */
    byte deferred;  /* the epoch of an ack that waits for an inventory, or 0 */
    bit acked       /* an ack has extended the registration's lease to T + TTL */
}

View view[2];
byte at;  /* the shard to which the hold is attached */

/* An ack or an inventory. */
typedef Reply {
    bit from;
    byte reg;    /* 0 if there is no reply */
    byte epoch;
    mtype entry  /* how an inventory lists the hold */
}

/* One inventory that lists the hold can be delayed and overtaken. Acks arrive at once: the session keeps an ack until
   it can apply it, so a later arrival could only extend fewer leases. */
Reply late, prompt;

#if defined(LEASE_AT_FREEZE)
#define lists(s) (shard[s].name == SERVED)
#elif defined(OMIT_INCOMING)
#define lists(s) (shard[s].name != INCOMING)
#else
#define lists(s) true
#endif

inline clear(msg) {
    msg.from = 0; msg.reg = 0; msg.epoch = 0; msg.entry = 0
}

inline resetView(id, number) {
    view[id].reg = number; view[id].epoch = 0; view[id].deferred = 0; view[id].acked = 0
}

inline startClient() {
    view[0].reg = shard[0].reg;
    view[0].epoch = shard[0].epoch
}

inline stopClient() {
    resetView(0, 0); resetView(1, 0);
    clear(late);
    at = DETACHED
}

inline sendAck(msg) {
    renew(s);
    msg.from = s; msg.reg = shard[s].reg; msg.epoch = shard[s].epoch
}

inline sendInventory(msg) {
    msg.from = s; msg.reg = shard[s].reg; msg.epoch = shard[s].epoch;
    msg.entry = (shard[s].hold == LIVE && lists(s) -> shard[s].name : ABSENT)
}

inline receive(msg) {
    if
    :: msg.reg > view[s].reg -> resetView(s, msg.reg); at = (at == s -> DETACHED : at)
    :: else
    fi;
    if
    :: msg.reg == view[s].reg && !msg.entry && !view[s].acked -> view[s].deferred = msg.epoch
    :: msg.reg == view[s].reg && msg.entry && msg.epoch >= view[s].epoch ->  /* K11 */
        view[s].epoch = msg.epoch;
        if
        :: msg.entry == ABSENT -> at = (at == s -> DETACHED : at)
        :: msg.entry == INCOMING && at == DETACHED -> at = s; reach("an incoming hold that is attached")
        :: msg.entry == INCOMING && at != DETACHED
        :: else -> at = s
        fi
    :: msg.reg == view[s].reg && msg.entry && msg.epoch < view[s].epoch -> reach("a stale inventory")
    :: else
    fi;
    clear(msg);
    if
    :: view[s].deferred && view[s].deferred <= view[s].epoch -> view[s].acked = 1; view[s].deferred = 0  /* K6 */
    :: else
    fi;
    if
    :: at == s && view[s].acked -> promise(); stopClient()  /* K10 */
    :: else
    fi
}

proctype client(bit s) provided (!promised && !excused) {
end:
    do
    :: d_step { sent && canRenew(s) -> sendAck(prompt); receive(prompt) }
    :: d_step { reachable(s) -> sendInventory(prompt); receive(prompt) }
    :: d_step { reachable(s) && !late.reg && shard[s].hold == LIVE && lists(s) -> sendInventory(late) }
    :: d_step { late.reg && late.from == s -> receive(late) }

    /* The session learns that its registration has ended. */
    :: d_step { at == s && shard[s].reg != view[s].reg -> at = DETACHED }

    /* P12: once the session has learned of a move, a renewal needs only the shard concerned. */
    :: d_step { sent && s == concerned && at != other(s) && canRenew(s) && shard[s].hold == LIVE ->
        sendAck(prompt); receive(prompt);
        if
        :: !promised -> sendInventory(prompt); receive(prompt)
        :: else
        fi;
        check(RENEWAL, promised);
        reach("a healthy renewal") }
    od
}
