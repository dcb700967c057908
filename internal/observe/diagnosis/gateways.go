package diagnosis

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// minFailures is the number of failed requests from which a streak is reported.
const minFailures = 5

// gatewayFinding returns a warning about a gateway.
func gatewayFinding(g *placementv1.GatewayStatus, cause, advice string) Finding {
	return server{role: "gateway", name: g.Name}.finding(Warning, cause, advice)
}

// downGateways reports the standalone gateways that have vanished or are unready.
func downGateways(s *State) (found []Finding) {
	for _, g := range s.Cluster.Gateways {
		switch state := health.GatewayState(g); {
		case g.Embedded:
		case state == health.Down && len(s.Cluster.Health.NodesDown) == 0: // or it may report to one of those
			found = append(found, gatewayFinding(g,
				fmt.Sprintf("Gateway %s on %s has not reported for %v, and did not shut down: it has crashed, "+
					"is frozen, or is cut off from all nodes.", g.Name, g.Host, millis(g.AgeMs).Round(time.Second)),
				"If it is running, repair its network or firewall; otherwise start it. A gateway that stays "+
					"away is forgotten after five minutes."))
		case state == health.Unready && !s.unavailable() && millis(g.UptimeMs) >= health.SettleTime &&
			s.failedLinksOf(g) == nil:
			found = append(found, gatewayFinding(g,
				fmt.Sprintf("Gateway %s is not ready: %s.", g.Name, g.NotReady), "Read the gateway's log."))
		}
	}
	return found
}

// faultyGatewayLinks reports the standalone gateways that cannot reach a node that responds.
func faultyGatewayLinks(s *State) (found []Finding) {
	for _, g := range s.Cluster.Gateways {
		if f := s.failedLinksOf(g); f != nil && health.GatewayState(g) != health.Down {
			found = append(found, *f)
		}
	}
	return found
}

func (s *State) failedLinksOf(g *placementv1.GatewayStatus) *Finding {
	evidence, accepted := "", true
	missing := s.nodes(func(n node) bool {
		i := slices.IndexFunc(g.FailedLinks, func(l *placementv1.Link) bool { return l.Node == n.Id })
		if i < 0 || !n.responds() || millis(n.status.UptimeMs) < health.SettleTime || s.pauses(n) {
			return false
		}
		accepted = accepted && unanswered(g.FailedLinks[i])
		evidence = n.Address + ": " + cmp.Or(g.FailedLinks[i].Error, "no answer")
		return true
	})
	if len(missing) == 0 {
		return nil
	}
	f := gatewayFinding(g, fmt.Sprintf("Gateway %s cannot connect to %v (%s).", g.Name, s.placeOf(missing), evidence),
		"Repair what the error names: DNS, the gateway's certificate, or the route or the firewall "+
			"from the gateway to those nodes."+noRestart)
	if accepted {
		f.Cause = fmt.Sprintf("The connections of gateway %s to %v are accepted, but not answered in time.",
			g.Name, s.placeOf(missing))
		f.Advice = unansweredAdvice
	}
	return &f
}

// nearSessionLimit reports the groups of gateways that reject new sessions, or soon will. A client that one gateway
// rejects tries the others, so an uneven spread, as after a rolling restart, is no reason to add servers. A group is
// the embedded or the standalone gateways of a region, because clients are normally given only one of the two.
func nearSessionLimit(s *State) (found []Finding) {
	gateways := slices.DeleteFunc(slices.Clone(s.Cluster.Gateways), func(g *placementv1.GatewayStatus) bool {
		return g.Stopped || health.GatewayState(g) == health.Down
	})
	for len(gateways) > 0 {
		first := gateways[0]
		var names []string
		var sessions, limit uint64
		gateways = slices.DeleteFunc(gateways, func(g *placementv1.GatewayStatus) bool {
			inGroup := g.Region == first.Region && g.Embedded == first.Embedded
			if inGroup {
				names, sessions, limit = append(names, g.Name), sessions+g.Sessions, limit+g.SessionLimit
			}
			return inGroup
		})
		if sessions*100 <= limit*warningPercent {
			continue
		}
		cause := "Gateway %s has %d sessions. Its limit is %d"
		if len(names) > 1 {
			cause = "Gateways %s have %d sessions. Their limits add up to %d"
		}
		found = append(found, Finding{
			Severity: Warning, Object: listNames(names),
			Cause: fmt.Sprintf(cause+", of which one identity can use 80%%.", listNames(names), sessions, limit),
			Advice: "Add servers, or give these more CPU and memory. " +
				"Raise limits.sessions only if the CPU is mostly idle.",
			Commands: []string{command("cluster status", ""), command("session ls", "")},
		})
	}
	return found
}

const issuerAdvice = "The gateways cannot fetch the keys of an OIDC issuer; their audit records have the cause. " +
	"Check the issuer's url and ca in the policy. A Kubernetes API server also requires auth.issuer_token_file."

// remedies has the advice for the reasons that no other finding explains.
var remedies = map[string]string{
	reason.FastBackend:       "Check the Redis servers of the fast tier; the gateway's log names the one that fails.",
	reason.IssuerUnavailable: issuerAdvice,
	reason.Overloaded:        "Limit the busiest clients with a quota, or add nodes.",
	reason.ShardOverloaded:   "Limit the busiest clients with a quota, or split the busiest shard.",
	reason.LimitsPending:     "A shard's leader lacks the newest limits. Repair its node's links to the other nodes.",
	reason.Frozen:            "A migration is blocked. Repair the link between its two shards' leaders.",
}

// failingRequests reports the requests that gateways keep failing through no fault of their clients.
func failingRequests(s *State) (found []Finding) {
	requests, gateways := map[string]uint64{}, map[string][]string{}
	for _, g := range s.Cluster.Gateways {
		for _, x := range g.Failures {
			if health.GatewayState(g) != health.Down {
				requests[x.Reason] += x.Requests
				gateways[x.Reason] = append(gateways[x.Reason], g.Name)
			}
		}
	}
	for _, why := range slices.Sorted(maps.Keys(requests)) {
		if requests[why] < minFailures || s.unavailable() && remedies[why] == "" {
			continue
		}
		found = append(found, Finding{
			Severity: Critical, Object: why,
			Cause: fmt.Sprintf("Requests keep failing with %s: %d so far, at the gateways of %s.",
				why, requests[why], listNames(gateways[why])),
			Advice:   cmp.Or(remedies[why], "Resolve the other findings. If there are none, read the gateways' logs."),
			Commands: []string{command("cluster status", "")},
		})
	}
	return found
}
