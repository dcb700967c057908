package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.MILLISECOND;

import io.github.mortiselock.MortiseException;
import io.github.mortiselock.UnavailableException;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Map;
import java.util.function.Consumer;

/**
 * One SetMinHold. It needs no session, so it also works after a loss or a close. It outlasts its caller's wait, because
 * the lock of work that ends during an outage would otherwise stay unavailable for its whole minimum hold.
 */
public final class MinHoldChange {
    private static final long LONGEST_MIN_HOLD = Duration.ofDays(7).toNanos();

    private final Core core;
    private final String name;
    private final Consumer<Boolean> done;
    private final Consumer<MortiseException> failed;
    private final Runnable interrupted;
    private final Loop.Timer timeout;
    private Call call;

    /** Exactly one callback runs, within the request timeout. The first learns whether the minimum hold was running. */
    public MinHoldChange(Core core, String name, Consumer<Boolean> done, Consumer<MortiseException> failed) {
        this.core = core;
        this.name = name;
        this.done = done;
        this.failed = failed;
        interrupted = () -> failed.accept(new UnavailableException("a fault in this process has ended SetMinHold"));
        timeout = core.loop.new Timer(() -> fail(call.failure()));
    }

    /** Asks for the minimum hold to end after a duration from now, however late the request is sent. */
    public void start(long token, long seq, long duration) {
        Loop loop = core.loop;
        long end = loop.now + duration;
        core.releases.add(interrupted);
        timeout.set(core.transport.soon(Core.FOREVER));
        call = core.transport.call("SetMinHold", () -> {
            long millis = (Math.max(end - loop.now, 0) + MILLISECOND - 1) / MILLISECOND;
            return Map.of("name", name, "token", token, "seq", seq, "min_hold_ms", millis);
        }, loop.now + LONGEST_MIN_HOLD, this::onResult);
    }

    private void onResult(Result result) {
        timeout.stop();
        if (result.error() == null || result.failedWith("TOKEN_NOT_CURRENT")) {
            report(() -> done.accept(result.error() == null));
        } else {
            fail(result.error());
        }
    }

    private void fail(MortiseException error) {
        core.loop.log(Level.WARNING, "cannot change the minimum hold of " + name + ": " + error.getMessage());
        report(() -> failed.accept(error));
    }

    private void report(Runnable callback) {
        if (core.releases.contains(interrupted)) {
            core.loop.notify(callback);
            core.releases.remove(interrupted);
        }
    }
}
