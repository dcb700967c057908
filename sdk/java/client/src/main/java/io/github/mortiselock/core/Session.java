package io.github.mortiselock.core;

import io.github.mortiselock.InvalidRequestException;
import io.github.mortiselock.LossReason;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.UnavailableException;
import io.github.mortiselock.core.Renewer.Item;
import io.github.mortiselock.core.Renewer.Named;
import io.github.mortiselock.core.Renewer.Renewal;
import io.github.mortiselock.core.Renewer.Tag;
import java.lang.System.Logger.Level;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;

/** A session, which renews its holds and waits by tag. It closes itself after one TTL without use. */
final class Session extends Lease {
    private enum State {
        /** The acquire is in flight, waits or holds. No other state is renewed. */
        LIVE,
        /** The acquire awaits its release or its lock-delay, and keeps the session open. */
        ENDING,
        /** Only the cleanup remains, which closing the session completes too. */
        DISCARDED
    }

    /** An acquire for which the service may have a hold or wait. */
    private static final class Entry {
        final String name;
        final long seq;
        State state = State.LIVE;
        String tag = "";
        Hold hold;
        boolean lost; // its hold has ended without a release by the application
        /** The service may have confirmed its grant, under which no work has begun. Only a Cancel may end it (H9). */
        boolean unused;

        Entry(String name, long seq) {
            this.name = name;
            this.seq = seq;
        }
    }

    /** The result for a tag. Without a next tag, all acquires are affected. */
    private record TagResult(String nextTag, Set<Long> affected) {}

    /** Whether the session takes no new acquires (H8). */
    boolean retired;
    /** Whether a gateway has accepted the session in an acquire. */
    boolean worked;

    private String id;
    private long used;
    private String latestName = "";

    private final Map<Long, Entry> entries = new LinkedHashMap<>(); // by seq
    private long nextSeq = 1;
    private long nonce; // tells copies of the process apart (H8)
    private final Set<Long> incomplete = new LinkedHashSet<>(); // neither answered nor abandoned; ascending

    private final Set<String> recentTags = new LinkedHashSet<>(); // received since the latest round
    private long checksumBelow;
    private long nextChecksumBelow;
    private final Map<Long, Cleanup> cleanups = new HashMap<>(); // by seq
    private final Set<Long> postponedCancels = new LinkedHashSet<>(); // the seqs of cancelAfterReply

    Session(Core core, long ttl, Result opened) {
        super(core, ttl);
        adopt(opened.body().string("session_id"));
        used = loop.now;
        startRenewals();
    }

    private void adopt(String token) {
        id = token;
        core.sessions.put(token, this);
    }

    /** Retires the session if a result rules out new acquires in it, and reports whether it does. */
    boolean retireIfOver(Result result) {
        boolean over = result.failedWith("SESSION_ENDED", "SESSION_COPIED", "SESSION_INVALID", "SESSION_FOREIGN");
        retired |= over;
        return over;
    }

    @Override
    long admit(String name) {
        if (entries.isEmpty()) { // orphans have no entry
            nonce = loop.random.nextLong(1, 1L << 53);
        }
        long seq = nextSeq++;
        entries.put(seq, new Entry(name, seq));
        incomplete.add(seq);
        used = loop.now;
        return seq;
    }

    private long firstIncomplete() {
        return incomplete.isEmpty() ? nextSeq : incomplete.iterator().next();
    }

    private Map<String, Object> withId(Map<String, Object> body) {
        Map<String, Object> signed = new HashMap<>(body);
        signed.put("session_id", id);
        return signed;
    }

    @Override
    Map<String, Object> sign(Map<String, Object> body, long seq) {
        Map<String, Object> signed = withSeq(body, seq);
        signed.put("nonce", nonce);
        return signed;
    }

    private Map<String, Object> withSeq(Map<String, Object> body, long seq) {
        Map<String, Object> signed = withId(body);
        signed.put("seq", seq);
        signed.put("first_incomplete_seq", firstIncomplete());
        return signed;
    }

    @Override
    void answered(long seq, String tag) {
        Entry entry = entries.get(seq);
        incomplete.remove(seq);
        worked = true;
        latestName = entry.name;
        if (!tag.isEmpty()) {
            entry.tag = tag;
            recentTags.add(tag);
        }
    }

    @Override
    void confirming(long seq) {
        entries.get(seq).unused = true;
    }

    @Override
    void add(Hold hold) {
        entries.get(hold.seq).hold = hold;
        super.add(hold);
    }

    @Override
    Item itemOf(Hold hold) {
        Named affected = new Named(hold); // it is missing from the change of its tag until its own result (H6)
        return renewer.isMissing(affected) ? affected : new Tag(entries.get(hold.seq).tag);
    }

    @Override
    void forget(long seq) {
        entries.remove(seq);
        incomplete.remove(seq);
    }

    /** Also counts the Cancel of an unused grant, because a CloseSession would leave its minimum hold. */
    private boolean inUse() {
        return entries.values().stream()
                .anyMatch(entry -> entry.state != State.DISCARDED || entry.unused && !core.closeTimedOut());
    }

    /** Also counts the acquires that wait for a slot, which have no entry yet. */
    private boolean hasAcquires() {
        return core.operations.stream().anyMatch(call -> call instanceof Acquire acquire && acquire.uses(this));
    }

    @Override
    void retire() {
        retired = true;
        if (!inUse()) {
            close();
        }
    }

    @Override
    Set<Item> beginRound() {
        if (inUse() || hasAcquires()) {
            used = loop.now;
        } else if (retired || loop.now - used > ttl) {
            close();
            return Set.of();
        }
        Set<Item> items = new LinkedHashSet<>();
        recentTags.forEach(tag -> items.add(new Tag(tag)));
        recentTags.clear();
        for (Entry entry : entries.values()) {
            if (entry.state == State.LIVE && !entry.tag.isEmpty()) {
                items.add(entry.hold != null ? itemOf(entry.hold) : new Tag(entry.tag));
            }
        }
        checksumBelow = nextChecksumBelow;
        nextChecksumBelow = nextSeq;
        return items;
    }

    @Override
    void renew(Renewal renewal, Collection<Item> items) {
        Map<String, Long> sums = new HashMap<>();
        for (Entry entry : entries.values()) {
            if (entry.state == State.LIVE && entry.seq < checksumBelow) {
                sums.merge(entry.tag, entry.seq, Long::sum);
            }
        }
        List<Tag> tags = items.stream().filter(Tag.class::isInstance).map(Tag.class::cast).toList();
        Batches.of(tags, tag -> Map.of(tag.value(), Long.MAX_VALUE)).forEach(batch -> renewTags(renewal, batch, sums));
        List<Named> named = items.stream().filter(Named.class::isInstance).map(Named.class::cast).toList();
        Batches.of(named, Session::holdRef).forEach(batch -> renewByName(renewal, batch));
    }

    private void keepAlive(
            Renewal renewal, List<? extends Item> items, Map<String, Object> body, Consumer<Result> apply) {
        renewal.send("KeepAlive", withId(body), items, result -> {
            if (result.error() != null) {
                retireIfOver(result);
                onFailure(items, result.error());
                return;
            }
            String replacement = result.body().string("session_id");
            adopt(replacement.isEmpty() ? id : replacement);
            apply.accept(result);
        });
    }

    private void failPartly(List<? extends Item> items) {
        onFailure(items, new UnavailableException("the gateway did not reach all shards"));
    }

    /** Sends one KeepAlive with tags (H5). */
    private void renewTags(Renewal renewal, List<Tag> tags, Map<String, Long> allSums) {
        Map<String, Long> sums = new LinkedHashMap<>();
        tags.forEach(tag -> sums.put(tag.value(), allSums.getOrDefault(tag.value(), 0L)));
        // An acquire that ends while the call is in flight can be reported, but is not an orphan.
        Set<Long> knownSeqs = new HashSet<>(entries.keySet());
        long firstNewSeq = nextSeq;
        keepAlive(renewal, tags, Map.of("tags", sums, "checksum_below", checksumBelow), result -> {
            Map<String, TagResult> results = tagResults(result.body());
            for (Tag tag : tags) {
                if (results.containsKey(tag.value())) {
                    renewal.settle(tag);
                    renewer.follow(tag, results.get(tag.value()).nextTag);
                } else {
                    renewer.markOmitted(tag);
                }
            }
            var affected = applyTags(results, result);
            if (!affected.isEmpty()) {
                renewer.ask(affected);
            }
            if (results.size() < tags.size()) {
                failPartly(tags);
            }
            for (Json orphan : result.body().list("orphans")) {
                long seq = orphan.number("seq");
                if (!knownSeqs.contains(seq) && !(firstNewSeq <= seq && seq < nextSeq) && !isEnding(seq)) {
                    loop.log(Level.INFO, "cancelling an orphaned acquire of " + orphan.string("name"));
                    cleanUp(new Entry(orphan.string("name"), seq), 0, 0);
                }
            }
        });
    }

    private boolean isEnding(long seq) {
        return cleanups.containsKey(seq) || postponedCancels.contains(seq);
    }

    private static Map<String, TagResult> tagResults(Json response) {
        Map<String, TagResult> results = new HashMap<>();
        response.strings("renewed_tags").forEach(tag -> results.put(tag, new TagResult(tag, Set.of())));
        for (Json change : response.list("changed_tags")) {
            Set<Long> seqs = new HashSet<>(change.numbers("affected"));
            results.put(change.string("tag"), new TagResult(change.string("next_tag"), seqs));
        }
        return results;
    }

    /**
     * Extends the holds that were renewed, and returns those that are newly affected (H6). A result applies to
     * whichever acquires have the tag when it arrives, because a tag states a fact that stays true.
     */
    private List<Item> applyTags(Map<String, TagResult> results, Result result) {
        List<Item> newlyAffected = new ArrayList<>();
        for (Entry entry : entries.values()) {
            TagResult tagResult = results.get(entry.tag);
            if (tagResult == null || entry.state != State.LIVE) {
                continue;
            }
            if (!tagResult.nextTag.isEmpty() && !tagResult.affected.contains(entry.seq)) {
                entry.tag = tagResult.nextTag;
                if (entry.hold != null) {
                    extend(entry.hold, result);
                }
            } else if (entry.hold != null && entry.hold.suspended()) {
                // A name could find a hold that a recovery has revived after another client held the lock (H18).
                entry.hold.lose(LossReason.UNCONFIRMED);
            } else if (entry.hold != null && hasCurrentTag(entry.hold)) {
                Named affected = new Named(entry.hold);
                renewer.markMissing(affected);
                newlyAffected.add(affected);
            }
        }
        return newlyAffected;
    }

    /** Sends one KeepAlive with holds (H6). */
    private void renewByName(Renewal renewal, List<Named> batch) {
        keepAlive(renewal, batch, Map.of("holds", batch.stream().map(Session::holdRef).toList()), result -> {
            List<Json> statuses = result.body().list("holds");
            for (int i = 0; i < Math.min(batch.size(), statuses.size()); i++) {
                applyStatus(renewal, batch.get(i), statuses.get(i), result);
            }
            if (batch.stream().anyMatch(renewer::isMissing)) {
                failPartly(batch);
            }
        });
    }

    private static Object holdRef(Named item) {
        return Map.of("name", item.hold().name(), "token", item.hold().token());
    }

    private void applyStatus(Renewal renewal, Named item, Json status, Result result) {
        Hold hold = item.hold();
        boolean held = status.string("state").equals("held");
        boolean known = held || status.string("state").equals("lost");
        if (!known || !holds.contains(hold) || hold.suspendedSince(result.sent())) { // H18
            return;
        }
        renewal.settle(item);
        renewer.drop(item); // unlike a tag, it needs no result in each round
        if (held) {
            entries.get(hold.seq).tag = status.string("tag");
            extend(hold, result);
        } else {
            hold.lose(lossReason(status.string("reason")));
        }
    }

    private static LossReason lossReason(String reported) {
        return switch (reported) {
            case "forced", "released_by_token" -> LossReason.FORCED;
            case "revoked" -> LossReason.REVOKED;
            default -> LossReason.EXPIRED;
        };
    }

    /** Stops renewing an acquire, and returns it. */
    private Entry withdraw(long seq) {
        Entry entry = entries.get(seq);
        entry.state = State.ENDING;
        renewer.drop(new Named(entry.hold));
        incomplete.remove(seq);
        return entry;
    }

    /** Sends a Release, or without a token a Cancel. */
    private Call end(Entry entry, long token, long until, Consumer<Result> done) {
        Map<String, Object> body =
                token == 0 ? Map.of("name", entry.name, "nonce", nonce) : Map.of("name", entry.name, "token", token);
        Call call = transport.call(token == 0 ? "Cancel" : "Release", () -> withSeq(body, entry.seq), until, done);
        call.releasesLostHold = entry.lost;
        return call;
    }

    @Override
    void release(Hold hold, Consumer<MortiseException> done) {
        Entry entry = withdraw(hold.seq);
        long token = hold.releaseToken();
        entry.unused &= token == 0;
        end(entry, token, transport.soon(hold.deadline), result -> {
            if (result.error() == null) {
                forget(entry.seq);
            } else {
                cleanUp(entry, token, 0);
            }
            // Only another party can end a hold within its lease.
            boolean forced = result.failedWith("TOKEN_NOT_CURRENT", "SESSION_ENDED") && !stopped;
            done.accept(forced && loop.now < hold.deadline ? hold.error(LossReason.FORCED) : result.error());
        });
    }

    @Override
    void discard(Request request, long seq, long token, long delay) {
        if (!stopped) {
            Entry entry = withdraw(seq);
            entry.lost = token != 0;
            entry.unused &= token == 0;
            cleanUp(entry, token, delay);
        }
    }

    /**
     * Is like {@link #discard}, for an abandoned acquire whose only attempt has had no reply (H9). An overloaded
     * gateway rejects most such attempts, and cannot shed their cancels.
     *
     * @return the callback that must learn whether the attempt was rejected
     */
    Consumer<Boolean> cancelAfterReply(long seq) {
        if (stopped) {
            return rejected -> {};
        }
        withdraw(seq).state = State.DISCARDED;
        postponedCancels.add(seq);
        return rejected -> {
            if (!postponedCancels.remove(seq)) {
                return;
            }
            if (rejected) {
                forget(seq);
            } else {
                cleanUp(entries.get(seq), 0, 0);
            }
        };
    }

    /** Starts the cancels that wait for a reply. */
    void startPostponedCancels() {
        postponedCancels.forEach(seq -> cleanUp(entries.get(seq), 0, 0));
        postponedCancels.clear();
    }

    /** Reports whether repeating a Release or Cancel in the background would be useless after a result. */
    private boolean endsCleanup(Result result) {
        return retireIfOver(result)
                || result.error() == null
                || result.error() instanceof InvalidRequestException
                || result.failedWith("TOKEN_NOT_CURRENT", "ACCESS_DENIED");
    }

    private void cleanUp(Entry entry, long token, long delay) {
        if (!stopped) {
            cleanups.put(entry.seq, new Cleanup(entry, token, delay));
        }
    }

    /** Repeats a Release or Cancel until it succeeds or the session stops (H9). */
    private final class Cleanup {
        private final Entry entry;
        private final long token;
        private final Loop.Timer timer = loop.new Timer(this::start);
        private Call call;

        Cleanup(Entry entry, long token, long delay) {
            this.entry = entry;
            this.token = token;
            entry.state = delay > 0 ? State.ENDING : State.DISCARDED;
            timer.set(loop.now + delay);
        }

        private void start() {
            entry.state = State.DISCARDED;
            call = end(entry, token, Core.FOREVER, result -> {
                if (endsCleanup(result)) {
                    cleanups.remove(entry.seq);
                    forget(entry.seq);
                    if (entry.unused && retired && !stopped) {
                        retire(); // the close has waited for this Cancel
                    }
                } else {
                    timer.set(loop.now + ttl / 10);
                }
            });
        }

        void stop() {
            timer.stop();
            if (call != null) {
                call.cancel();
            }
        }
    }

    @Override
    void stop(LossReason reason) {
        core.sessions.values().removeIf(session -> session == this);
        super.stop(reason);
        cleanups.values().forEach(Cleanup::stop);
    }

    /** Closes the session in the shards that it may use (H10). With nothing to list, it sends nothing. */
    private void close() {
        stop(LossReason.CLOSED);
        Set<String> tags = new LinkedHashSet<>(recentTags);
        Set<String> names = new LinkedHashSet<>(latestName.isEmpty() ? List.of() : List.of(latestName));
        for (Entry entry : entries.values()) {
            if (entry.tag.isEmpty()) {
                names.add(entry.name);
            } else {
                tags.add(entry.tag);
            }
        }
        Set<String> items = new LinkedHashSet<>(tags);
        items.addAll(names);
        for (List<String> batch : Batches.of(items, item -> item)) {
            Map<String, Object> body = Map.of(
                    "tags", batch.stream().filter(tags::contains).toList(),
                    "names", batch.stream().filter(names::contains).toList(),
                    "nonce", nonce);
            transport.call("CloseSession", () -> withId(body), transport.soon(Core.FOREVER), result -> {});
        }
    }
}
