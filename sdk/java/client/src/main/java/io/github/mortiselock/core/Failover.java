package io.github.mortiselock.core;

import java.lang.System.Logger.Level;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.function.Predicate;

/** Chooses the gateway of every request of a client. It follows the section Failover of the client protocol. */
final class Failover {
    /** The number of gateways that can get hedges within one period. */
    private static final int BUDGET = 5;

    /** One way to reach the cluster. Several can have the same route, but they never share a connection. */
    static final class Gateway {
        final Route route;
        /** The latest window that the gateway has set on its open connection. */
        long window = FlowControl.DEFAULT_WINDOW;
        private long hedgedAt = Long.MIN_VALUE;
        private long respondedAt = Long.MIN_VALUE;

        private Gateway(Route route) {
            this.route = route;
        }
    }

    List<Gateway> ring = List.of();
    /** Gets all requests but hedges. It is null from its timeout until any gateway responds. */
    Gateway preferred;

    private final Loop loop;
    private final Timing timing;
    /** Includes gateways that have left the ring, so that a change of addresses does not reset the budget. */
    private final Set<Gateway> recent = new HashSet<>();
    private Gateway cursor;
    private long nextCallHedgeAt;
    private long leaveBackendAt = Long.MAX_VALUE;

    Failover(Loop loop, Timing timing, List<Route> routes) {
        this.loop = loop;
        this.timing = timing;
        setRoutes(routes);
        preferred = ring.get(0);
        cursor = preferred;
    }

    /** Rebuilds the ring. The preferred gateway stays so even if its address is gone, because it may still work. */
    void setRoutes(List<Route> routes) {
        // One or two addresses may be load balancers, where another connection reaches another server.
        long addresses = routes.stream().filter(route -> routes.stream().noneMatch(route::resolvesTo)).count();
        int size = addresses <= 2 ? 1 + BUDGET : routes.size();
        List<Gateway> known = new ArrayList<>(ring);
        List<Gateway> rebuilt = new ArrayList<>();
        for (int i = 0; i < size; i++) {
            Route route = routes.get(i % routes.size());
            Gateway gateway = known.stream().filter(g -> g.route.equals(route)).findFirst().orElse(new Gateway(route));
            known.remove(gateway);
            rebuilt.add(gateway);
        }
        ring = rebuilt;
    }

    private Gateway after(Gateway gateway) {
        return ring.get((ring.indexOf(gateway) + 1) % ring.size());
    }

    /** Returns the gateway for a hedge, or null. A recent gateway has been dialed, so it needs no more budget. */
    Gateway hedge(Predicate<Gateway> useful) {
        recent.removeIf(gateway -> loop.now - gateway.hedgedAt >= timing.period());
        Gateway g = cursor;
        for (int i = 0; i < ring.size(); i++) {
            g = after(g);
            if (g != preferred && (recent.contains(g) || recent.size() < BUDGET) && useful.test(g)) {
                if (recent.add(g) || g.respondedAt > g.hedgedAt) {
                    g.hedgedAt = loop.now;
                }
                cursor = g;
                return g;
            }
        }
        return null;
    }

    /** Is like {@link #hedge}, but serves one call per hedge delay. The others follow that one if it succeeds. */
    private Gateway hedgeCall() {
        Gateway gateway = loop.now >= nextCallHedgeAt ? hedge(any -> true) : null;
        if (gateway != null) {
            nextCallHedgeAt = loop.now + Timing.HEDGE_DELAY;
        }
        return gateway;
    }

    /** Returns the gateway for a call that is due, or null if it must wait. Any but the preferred one gets a hedge. */
    Gateway route(Call call) {
        if (preferred != null && (call.home == null || call.home.gateway != preferred)) {
            return preferred;
        }
        boolean mayHedge = preferred == null || loop.now >= call.hedgeAt && !call.pushback;
        Gateway gateway = mayHedge ? hedgeCall() : null;
        if (gateway != null) {
            return gateway;
        }
        return preferred != null && !call.home.pending() ? preferred : null;
    }

    void prefer(Gateway gateway) {
        if (gateway != preferred) {
            loop.log(Level.DEBUG, "switching to " + gateway.route);
            preferred = gateway;
            cursor = gateway;
        }
    }

    /** Takes the place of a hedge for calls that end too soon for one, since only their gateway may fail (H20). */
    void onBackendFailure() {
        leaveBackendAt = Math.min(leaveBackendAt, loop.now + Timing.HEDGE_DELAY);
        Gateway gateway = loop.now >= leaveBackendAt ? hedgeCall() : null;
        if (gateway != null) {
            prefer(gateway);
        }
    }

    void onFastSuccess() {
        leaveBackendAt = Long.MAX_VALUE;
    }

    void onBroken(Gateway gateway) {
        if (gateway == preferred || preferred == null) {
            prefer(after(gateway));
        }
    }

    void onResponse(Gateway gateway) {
        gateway.respondedAt = loop.now;
        if (preferred == null) {
            prefer(gateway);
        }
    }

    void onTimeout(Gateway gateway, long sent) {
        if (gateway == preferred && gateway.respondedAt <= sent) {
            preferred = null;
        }
    }
}
