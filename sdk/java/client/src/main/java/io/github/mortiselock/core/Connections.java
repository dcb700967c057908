package io.github.mortiselock.core;

import io.github.mortiselock.core.Failover.Gateway;
import java.util.ArrayList;
import java.util.List;

/**
 * Assigns requests to pools of connections, as the section Gateways of the client protocol describes.
 *
 * <p>The HTTP library cannot reserve a connection, so a gateway has up to two pools. Only renewals and hedges use
 * the reserved one, so that a call that is stuck in an election does not make the next renewal dial.
 */
final class Connections {
    enum Use { CALL, HEDGED_CALL, RENEWAL }

    final class Pool {
        final long id = loop.nextId();
        final Gateway gateway;
        private boolean reserved;
        private int inFlight;
        private long usedAt;

        private Pool(Gateway gateway) {
            this.gateway = gateway;
        }

        void release() {
            inFlight--;
            usedAt = loop.now;
        }
    }

    final List<Pool> pools = new ArrayList<>();

    private final Loop loop;

    Connections(Loop loop) {
        this.loop = loop;
    }

    /** Returns the pool for a request, which must release it when it ends. */
    Pool take(Gateway gateway, Use use) {
        Pool pool = use == Use.CALL ? null : find(gateway, true);
        if (pool == null) {
            pool = find(gateway, false);
            // The first renewal takes an idle pool over, so that an idle client needs only one connection.
            if (pool == null || use == Use.RENEWAL && pool.inFlight > 0) {
                pool = new Pool(gateway);
                pools.add(pool);
            }
            pool.reserved = use == Use.RENEWAL;
        }
        pool.inFlight++;
        return pool;
    }

    private Pool find(Gateway gateway, boolean reserved) {
        return pools.stream().filter(p -> p.gateway == gateway && p.reserved == reserved).findFirst().orElse(null);
    }

    /** Discards the idle connections of a gateway that is broken or has let a request time out. */
    void reconnect(Gateway gateway) {
        pools.stream().filter(p -> p.gateway == gateway).forEach(p -> loop.effects.add(new Effect.Reconnect(p.id)));
    }

    /** Discards the pools of other gateways that have been idle for some time, because they may be dead. */
    void discardIdle(Gateway preferred, long timeout) {
        for (Pool pool : List.copyOf(pools)) {
            if (pool.gateway != preferred && pool.inFlight == 0 && loop.now - pool.usedAt >= timeout) {
                discard(pool);
            }
        }
    }

    void reset() {
        List.copyOf(pools).forEach(this::discard);
    }

    private void discard(Pool pool) {
        loop.effects.add(new Effect.Disconnect(pool.id));
        pools.remove(pool);
    }
}
