package io.github.mortiselock;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * The limit of a call that consists of several requests.
 *
 * @param until the value of System.nanoTime at which the call must end
 */
record TimeLimit(long until) {
    static TimeLimit after(long nanos) {
        return new TimeLimit(System.nanoTime() + nanos);
    }

    /** Returns the limit of a step that may take some nanoseconds. */
    TimeLimit within(long nanos) {
        return after(Math.min(nanos, left()));
    }

    boolean passed() {
        return left() <= 0;
    }

    long left() {
        return until - System.nanoTime();
    }

    /** Returns the options of an acquire that waits until the limit. A timeout of zero would make it a try. */
    LockOptions waiting(LockOptions options) {
        return options.withTimeout(Duration.ofNanos(Math.max(left(), 1)));
    }

    /** Returns the result of a request that has no such limit of its own. The caller withdraws it after a failure. */
    <T> T await(CompletableFuture<T> request) throws InterruptedException {
        try {
            return request.get(left(), TimeUnit.NANOSECONDS);
        } catch (ExecutionException e) {
            throw (MortiseException) e.getCause().fillInStackTrace();
        } catch (TimeoutException e) {
            throw new UnavailableException("the service did not respond before the timeout");
        }
    }

    /** Prefers an earlier report of a busy name, which may be null, to a timeout of the request that followed it. */
    MortiseException explain(MortiseException error, LockHeldException busy) {
        return busy != null && error instanceof UnavailableException && passed() ? busy : error;
    }
}
