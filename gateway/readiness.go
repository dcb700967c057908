package gateway

import (
	"cmp"
	"fmt"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/gateway/internal/upstream"
	"github.com/mortise-lock/mortise/internal/await"
	clusterhealth "github.com/mortise-lock/mortise/internal/observe/health"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

// publishInterval is how often a busy loop copies its statistics, which would be too costly after every step.
const publishInterval = 200 * time.Millisecond

// loopState is a snapshot of the core's statistics for other goroutines.
type loopState struct {
	core.Stats
	throttled      uint64
	shards, led    int
	sessions       int
	sessionLimit   int
	routingVersion uint64
	at             time.Time
}

// Ready reports whether the gateway has a placement map and can reach the leader of every shard in its
// region.
func (g *Gateway) Ready() bool { return g.ready.Load() }

// Serving reports whether the gateway can reach the leader of any shard. The readiness probes use it instead of Ready,
// because one shard without a leader would otherwise take all gateways out of their load balancer.
func (g *Gateway) Serving() bool { return g.serving.Load() && !g.stopping.Load() }

// MapGeneration returns the generation of the gateway's placement map, or 0 if it has none.
func (g *Gateway) MapGeneration() uint64 { return g.cluster.Generation() }

func (g *Gateway) reachesLeader() bool { return g.state.Load().led > 0 }

// Unready returns why the gateway is not ready, or "" if it is.
func (g *Gateway) Unready() string {
	switch {
	case g.Ready():
		return ""
	case g.cluster.HasWrongKey():
		return upstream.WrongKeyText
	case g.cluster.Generation() == 0:
		return cmp.Or(g.cluster.Refusal(), api.NoMapText)
	case g.state.Load().led == 0:
		return cmp.Or(g.cluster.Refusal(), "the gateway reaches no shard's leader")
	}
	return "the gateway cannot reach the leader of every shard in its region"
}

// probe returns the status of /readyz, and what is missing.
func (g *Gateway) probe() (ok bool, why string) {
	if g.cluster.HasWrongKey() {
		return false, upstream.WrongKeyText
	}
	if reason := g.cluster.Refusal(); reason != "" && !g.Ready() {
		return false, reason
	}
	if g.cluster.Generation() == 0 {
		return false, api.NoMapText
	}
	if g.Ready() {
		return true, ""
	}
	st := g.state.Load()
	return g.Serving(), fmt.Sprintf(
		"%d of %d shards have a leader that this gateway reaches; map generation %d",
		st.led, st.shards, g.cluster.Generation())
}

// publishIfDue calls publish after a change of the routes, and otherwise once per publishInterval.
func (g *Gateway) publishIfDue() {
	if st := g.state.Load(); st.routingVersion != g.core.RoutingVersion() || time.Since(st.at) > publishInterval {
		g.publish()
	}
}

// publish updates the loopState snapshot and the readiness status. Only the loop calls it.
func (g *Gateway) publish() {
	ok, shards, led := g.core.Ready()
	serving := led > 0 && !g.cluster.HasWrongKey() && g.guard.HasSettings()
	ok = ok && serving
	sessions, limit := g.core.Sessions()
	g.state.Store(&loopState{
		Stats: g.core.Stats(), shards: shards, led: led, routingVersion: g.core.RoutingVersion(), at: time.Now(),
		throttled: g.core.Throttled(),
		sessions:  sessions, sessionLimit: limit,
	})
	if g.ctx.Err() == nil && g.serving.Swap(serving) != serving {
		g.setHealth(serving, "", lockv1.LockService_ServiceDesc.ServiceName)
	}
	if g.ctx.Err() == nil && g.ready.Swap(ok) != ok {
		g.setHealth(ok, clusterhealth.AllShardsService)
		await.Notify(g.readinessChanged)
		g.cfg.Logger.Info("gateway readiness changed",
			"ready", ok, "shards", shards, "led", led, "map_generation", g.cluster.Generation())
	}
}

// setHealth sets the status of the given names in the gRPC health service.
func (g *Gateway) setHealth(ok bool, services ...string) {
	s := healthpb.HealthCheckResponse_NOT_SERVING
	if ok {
		s = healthpb.HealthCheckResponse_SERVING
	}
	for _, name := range services {
		g.health.SetServingStatus(name, s)
	}
}
