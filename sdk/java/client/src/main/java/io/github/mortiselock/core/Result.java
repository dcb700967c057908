package io.github.mortiselock.core;

import io.github.mortiselock.DeniedException;
import io.github.mortiselock.InvalidRequestException;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.QuotaException;
import io.github.mortiselock.ReservationEndedException;
import io.github.mortiselock.UnavailableException;
import java.time.Duration;
import java.util.List;
import java.util.Set;

/**
 * The outcome of a request, which H11 classifies.
 *
 * @param body the gateway's response, or null if there was none
 * @param sent the time before the request was sent
 * @param error null after a success
 * @param broken whether the gateway is broken
 * @param unsent whether the request is known not to have left the client
 */
record Result(Json body, long sent, MortiseException error, boolean broken, boolean unsent) {
    private static final Set<String> TRANSIENT_REASONS = Set.of("CALL_SUPERSEDED", "WRONG_CLUSTER", "UPGRADE_REQUIRED");

    static Result failure(MortiseException error) {
        return new Result(null, 0, error, false, false);
    }

    /** Returns the exception for the status and body of a failed call. */
    static MortiseException rejection(Route route, int status, Json body) {
        Json error = body.object("error");
        String reason = error.string("reason");
        String message = (reason.equals("UPGRADE_REQUIRED") ? route + ": " : "") + error.string("message");
        Duration retryAfter = Duration.ofMillis(Math.min(error.number("retry_after_ms"), 86_400_000));
        if (error.string("code").isEmpty()) {
            return new UnavailableException(route + " is not a gateway's HTTP port: status " + status);
        } else if (status == 401 || status == 403 || reason.equals("NOT_HOLDER")) {
            return new DeniedException(message, reason);
        } else if (reason.equals("RESERVATION_ENDED")) {
            return new ReservationEndedException(message);
        } else if (status == 429) {
            return new QuotaException(message, reason, retryAfter, error.string("limit_name"));
        } else if (status >= 499 && status != 501 || TRANSIENT_REASONS.contains(reason)) {
            return new UnavailableException(message, reason, retryAfter);
        } else if (error.string("code").equals("INVALID_ARGUMENT") || "LIMIT_MISMATCH".equals(reason)) {
            return new InvalidRequestException(message, reason);
        }
        return new MortiseException(message, reason, retryAfter);
    }

    static boolean isPushback(MortiseException error) {
        return error instanceof QuotaException && !error.retryAfter().isZero() || error.reason().equals("OVERLOADED");
    }

    static boolean isTransient(MortiseException error) {
        return error instanceof UnavailableException || isPushback(error);
    }

    /** An Extend counts as a call, because it fails where a KeepAlive would only omit a tag. */
    static boolean breaksGateway(String method, MortiseException error) {
        return switch (method) {
            case "OpenSession" -> isTransient(error);
            case "KeepAlive" -> !isPushback(error);
            default -> Set.of("WRONG_CLUSTER", "SHUTTING_DOWN").contains(error.reason());
        };
    }

    boolean failedWith(String... reasons) {
        return error != null && List.of(reasons).contains(error.reason());
    }

    /** Returns the shard that the error concerns, or 0. */
    private long shard() {
        return body == null ? 0 : body.object("error").number("shard");
    }

    /** Returns the shard of an error with status 503, or 0. */
    long stalledShard() {
        return body != null && body.object("error").string("code").equals("UNAVAILABLE") ? shard() : 0;
    }

    boolean overload() {
        return failedWith("OVERLOADED") || failedWith("LIMIT_REACHED") && isPushback(error) && shard() == 0;
    }

    /** Reports whether the request has certainly had no effect (H8). */
    boolean rejected() {
        boolean backendWasDown = failedWith("FAST_BACKEND") && !error.retryAfter().isZero();
        return unsent || backendWasDown || error instanceof QuotaException || failedWith("SHARD_STALLED");
    }
}
