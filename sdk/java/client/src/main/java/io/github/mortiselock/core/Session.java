package io.github.mortiselock.core;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.mortiselock.InvalidRequestException;
import io.github.mortiselock.LossReason;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.UnavailableException;
import io.github.mortiselock.core.Transport.Result;
import java.lang.System.Logger.Level;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;

/** A unary session. It closes itself after one TTL without use. */
final class Session extends Lease {
    /** Keeps a KeepAlive that names all holds below the gateway's limit of 1 MiB. */
    private static final int MAX_NAMED_BYTES = 1_000_000;

    /** Whether the session takes no new acquires (H10). */
    boolean retired;
    /** Whether a gateway has accepted the session in a call. */
    boolean worked;

    private String id;
    private long used;
    private long rootRenewed;
    /** By request ID, the bytes that the hold of an acquire takes in a KeepAlive. */
    private final Map<String, Integer> requests = new HashMap<>();
    private int namedBytes;
    /** The requests of which only the cleanup remains. */
    private final Map<String, Cleanup> cleanups = new LinkedHashMap<>();
    private int delayedCleanups;
    /** For each KeepAlive in flight, the requests that have ended since. It may report them as orphans. */
    private final Map<Renewal, Set<String>> recentlyEnded = new HashMap<>();

    Session(Core core, long ttl, Result opened) {
        super(core, ttl, opened.sent());
        id = opened.body().string("session_id");
        used = rootRenewed = loop.now;
        schedule();
    }

    /** Reports whether the root shard, which every acquire needs, has missed a renewal (H10). */
    boolean stalled() {
        return loop.now - rootRenewed > 2 * interval;
    }

    /** Adds an acquire if the session can take it. */
    boolean admit(String name, String requestId) {
        int size = Math.min(Json.encode(name).getBytes(UTF_8).length + 40, MAX_NAMED_BYTES);
        if (retired || stalled() || namedBytes + size > MAX_NAMED_BYTES) {
            return false;
        }
        requests.put(requestId, size);
        namedBytes += size;
        used = loop.now;
        return true;
    }

    @Override
    Map<String, Object> sign(Map<String, Object> body) {
        Map<String, Object> signed = new HashMap<>(body);
        signed.put("session_id", id);
        return signed;
    }

    @Override
    void forget(String requestId) {
        namedBytes -= requests.getOrDefault(requestId, 0);
        requests.remove(requestId);
        cleanups.remove(requestId);
        recentlyEnded.values().forEach(ended -> ended.add(requestId));
    }

    @Override
    void renew(Renewal renewal) {
        if (requests.size() > cleanups.size() - delayedCleanups) {
            used = loop.now;
        } else if (retired || loop.now - used > ttl) {
            close();
            return;
        }
        keepAlive(renewal, renewal.retry);
    }

    private void keepAlive(Renewal renewal, boolean byName) {
        List<Hold> sent = List.copyOf(holds);
        Map<String, Object> body = Map.of();
        if (byName) {
            List<?> named = sent.stream().map(hold -> Map.of("name", hold.name(), "token", hold.token())).toList();
            body = Map.of("holds", named, "find_orphans", true);
            recentlyEnded.put(renewal, new HashSet<>());
        }
        renewal.send("KeepAlive", sign(body), result -> {
            Set<String> ended = recentlyEnded.remove(renewal);
            if (result.failedWith("SESSION_ENDED", "SESSION_INVALID", "SESSION_FOREIGN")) {
                stop(LossReason.EXPIRED);
            } else if (result.error() != null) {
                renewal.fail(result.error(), result.responded());
            } else {
                boolean matches = result.body().number("checksum") == checksum(sent);
                String problem = apply(result, sent, matches);
                if (byName) {
                    cancelOrphans(result.body(), ended);
                }
                if (problem != null) {
                    renewal.fail(new UnavailableException(problem), true);
                } else if (matches || byName) {
                    renewal.succeed();
                } else {
                    keepAlive(renewal, true);
                }
            }
        });
    }

    private static long checksum(List<Hold> holds) {
        return holds.stream().mapToLong(hold -> hold.digest).sum() & ((1L << 48) - 1);
    }

    /** Extends or loses the holds, and returns why another gateway should be tried, or null. */
    private String apply(Result result, List<Hold> sent, boolean matches) {
        Json response = result.body();
        worked = true;
        id = response.string("session_id").isEmpty() ? id : response.string("session_id");
        Map<String, String> reasons = new HashMap<>();
        for (Json lost : response.list("lost")) {
            reasons.put(lost.number("token") + " " + lost.string("name"), lost.string("reason"));
        }
        List<Json> states = response.list("holds");
        boolean explained = response.bool("renewed") || !reasons.isEmpty() || response.number("lost_unnamed") > 0;
        boolean unknown = false;
        for (int i = 0; i < (matches ? sent.size() : Math.min(sent.size(), states.size())); i++) {
            Hold hold = sent.get(i);
            switch (matches ? "held" : states.get(i).string("state")) {
                case "held" -> hold.extend(leaseEnd(result));
                case "lost" -> {
                    hold.lose(lossReason(reasons.getOrDefault(hold.token() + " " + hold.name(), "")));
                    explained = true;
                }
                default -> unknown = true;
            }
        }
        if (response.bool("root_unavailable")) {
            return "the gateway did not reach the session's root shard";
        }
        rootRenewed = loop.now;
        return unknown || !explained ? "the gateway did not reach all shards of the session" : null;
    }

    private static LossReason lossReason(String reported) {
        return switch (reported) {
            case "forced", "released_by_token" -> LossReason.FORCED;
            case "revoked" -> LossReason.REVOKED;
            default -> LossReason.EXPIRED;
        };
    }

    private void cancelOrphans(Json response, Set<String> ended) {
        for (Json orphan : response.list("orphans")) {
            String requestId = orphan.string("request_id");
            if (!requests.containsKey(requestId) && !ended.contains(requestId)) { // H8
                loop.log(Level.INFO, "cancelling an orphaned hold of " + orphan.string("name"));
                cleanUp(orphan.string("name"), requestId, 0, 0);
            }
        }
    }

    private Transport.Call end(String name, String requestId, long token, long until, Consumer<Result> done) {
        Map<String, Object> body = token == 0
                ? Map.of("name", name, "request_id", requestId)
                : Map.of("name", name, "request_id", requestId, "token", token);
        return transport.call(token == 0 ? "Cancel" : "Release", () -> sign(body), until, done);
    }

    @Override
    void release(Hold hold, Consumer<MortiseException> done) {
        end(hold.name(), hold.requestId, hold.token(), transport.soon(hold.deadline), result -> {
            if (result.error() == null) {
                forget(hold.requestId);
            } else {
                cleanUp(hold.name(), hold.requestId, hold.token(), 0);
            }
            // Only another party can end a hold within its lease.
            boolean forced = result.failedWith("TOKEN_NOT_CURRENT", "SESSION_ENDED") && !stopped;
            done.accept(forced && loop.now < hold.deadline ? hold.error(LossReason.FORCED) : result.error());
        });
    }

    @Override
    void discard(Request request, String requestId, long token, long delay) {
        cleanUp(request.name(), requestId, token, delay);
    }

    private void cleanUp(String name, String requestId, long token, long delay) {
        if (!stopped) {
            requests.putIfAbsent(requestId, 0);
            cleanups.put(requestId, new Cleanup(name, requestId, token, delay));
        }
    }

    /** Repeats a Release or Cancel until it succeeds or the session stops. */
    private final class Cleanup {
        private final String name;
        private final String requestId;
        private final long token;
        private final Loop.Timer timer = loop.new Timer(this::send);
        private Transport.Call call;

        Cleanup(String name, String requestId, long token, long delay) {
            this.name = name;
            this.requestId = requestId;
            this.token = token;
            delayedCleanups++; // closing the session would skip a lock-delay
            timer.set(loop.now + delay);
        }

        private void send() {
            delayedCleanups -= call == null ? 1 : 0;
            call = end(name, requestId, token, loop.now + ttl, result -> {
                retired |= result.failedWith("SESSION_ENDED");
                if (result.error() == null
                        || result.error() instanceof InvalidRequestException
                        || result.failedWith("SESSION_ENDED", "TOKEN_NOT_CURRENT", "ACCESS_DENIED")) {
                    forget(requestId);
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
        super.stop(reason);
        cleanups.values().forEach(Cleanup::stop);
    }

    @Override
    void close() {
        stop(LossReason.CLOSED); // H9
        transport.call("CloseSession", () -> sign(Map.of()), transport.soon(Core.FOREVER), result -> {});
    }
}
