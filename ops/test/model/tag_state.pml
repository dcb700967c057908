/* Tags, and the places that store them. */

/* T3. A tag is never 0, because registration numbers start at 1. */
#define currentTag(s) ((s) << 12 | shard[s].reg << 8 | shard[s].epoch)
#define epochOf(t) ((t) & 255)
/* The tag belongs to the live registration in shard s. */
#define isLive(t, s) (shard[s].reg && (t) >> 8 == currentTag(s) >> 8)

/* The client. */
byte held;  /* the token of the hold on which it acts, or 0 */
short tag;

/* The result of a KeepAlive for one tag, or for one named hold. */
typedef Reply {
    short listed;  /* the tag in the request */
    bit named;     /* the request named the hold */
    short next;    /* the tag with which the hold was renewed, or 0 if it was not */
    bit current    /* the request was sent at T or later */
}

/* One result can be delayed and overtaken by any number of others. */
Reply late, prompt;

inline clear(msg) {
    msg.listed = 0; msg.named = 0; msg.next = 0; msg.current = 0
}

/* COMPACT shortens the search. It counts epochs only while a tag can tell them apart, and erases the tags of an ended
   registration instead of numbering registrations. It thus assumes that such tags are never confirmed again, which the
   searches without COMPACT check. */
#ifdef COMPACT
#define epochMatters(s) (tag == currentTag(s) || late.next == currentTag(s))

inline eraseTags(id) {
    tag = (isLive(tag, id) -> 0 : tag);
    if
    :: isLive(late.next, id) -> clear(late)
    :: else
    fi
}

inline resetEpoch(id) {
    if
    :: shard[id].reg && !isLive(tag, id) && !isLive(late.next, id) -> shard[id].epoch = 1; shard[id].removedAt = 0
    :: else
    fi
}

#define resetEpochs() resetEpoch(0); resetEpoch(1)
#else
#define resetEpochs() skip
#endif
