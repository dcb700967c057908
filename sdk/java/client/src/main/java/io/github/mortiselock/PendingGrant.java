package io.github.mortiselock;

/**
 * The future of {@link MortiseClient#lockAsync}. Closing it frees the lock whether or not the caller has received the
 * grant, so a block that closes it is safe under any timeout or cancellation. It is thread-safe. In Kotlin:
 *
 * <pre>{@code
 * withTimeoutOrNull(5.seconds) {
 *     client.lockAsync("report").use { pending -> work(pending.await()) }
 * }
 * }</pre>
 */
public final class PendingGrant extends CallFuture<Grant> implements AutoCloseable {
    private volatile Grant granted; // the application can complete the future with any other value

    PendingGrant() {}

    @Override
    void deliver(Grant grant) {
        granted = grant;
        super.deliver(grant);
    }

    /**
     * Withdraws the acquire, or starts the release of its grant, after which a minimum hold applies as usual. It does
     * not block. Call it only once the work under the lock has ended.
     *
     * @throws LockLostException if the lock was lost, so that the block cannot succeed without it
     */
    @Override
    public void close() {
        if (!cancel(false) && granted != null) {
            try {
                granted.checkNotLost();
            } finally {
                granted.releaseAsync();
            }
        }
    }
}
