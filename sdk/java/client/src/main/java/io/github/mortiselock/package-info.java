/**
 * The client of the Mortise lock service. Start with {@link io.github.mortiselock.MortiseClient}.
 *
 * <pre>{@code
 * try (MortiseClient client = MortiseClient.builder().fromEnv().build();
 *         Grant grant = client.lock("invoice/INV-7")) {
 *     // Pass grant.token() to the resource, for example through a Fence.
 * }
 * }</pre>
 *
 * <p>Arguments must not be null unless a method allows it. The SDK logs to the {@link java.lang.System.Logger} named
 * {@code io.github.mortiselock}: losses as warnings, changes of gateway as information, and retries at debug level.
 */
package io.github.mortiselock;
