package conformance;

import io.github.mortiselock.Hook;
import io.github.mortiselock.LockHeldException;
import io.github.mortiselock.LossReason;
import java.time.Duration;
import java.util.Locale;
import java.util.concurrent.Semaphore;

/** The hook of the contract driver; see ops/test/conformance/contract_hooks_linux_test.go. */
record PrintedTrace(String name, String fault, String at) implements Hook.Trace {
    static Hook hook(String fault, String at) {
        return info -> {
            PrintedTrace trace = new PrintedTrace(info.name(), fault, at);
            trace.print("start " + info.mode() + " " + info.tier() + " " + info.waits());
            return trace;
        };
    }

    private void print(String event) {
        System.err.print("hook " + name + " " + event.toLowerCase(Locale.ROOT) + "\n");
        if (fault.equals("throws") && event.startsWith(at)) {
            throw new AssertionError("a faulty hook");
        } else if (fault.equals("blocks") && event.startsWith(at)) {
            new Semaphore(0).acquireUninterruptibly();
        }
    }

    @Override
    public void queued(String holder) {
        print("queued");
    }

    @Override
    public void acquired(long token, Duration waited, RuntimeException error) {
        String failure = error instanceof LockHeldException ? "busy" : "failed";
        print("acquired " + (error == null ? "granted" : failure) + " " + token + " " + waited.toMillis());
    }

    @Override
    public void suspect() {
        print("suspect");
    }

    @Override
    public void suspended() {
        print("suspended");
    }

    @Override
    public void resumed(Duration suspended) {
        print("resumed " + suspended.toMillis());
    }

    @Override
    public void ended(Duration held, LossReason reason) {
        print("ended " + reason + " " + held.toMillis());
    }
}
