package diagnosis

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// refusals returns the latest refusal of each server that has failed to join, sorted by name.
func (s *State) refusals() (all []*placementv1.Refusal) {
	for _, n := range s.Cluster.Nodes {
		all = append(all, n.GetRefusals()...)
	}
	server := func(r *placementv1.Refusal) string { return cmp.Or(r.Name, r.Address) }
	slices.SortFunc(all, func(a, b *placementv1.Refusal) int {
		return cmp.Or(cmp.Compare(server(a), server(b)), cmp.Compare(a.AgeMs, b.AgeMs))
	})
	return slices.CompactFunc(all, func(a, b *placementv1.Refusal) bool { return server(a) == server(b) })
}

// refusalOf returns the refusal of the process that was started in the place of n, or nil.
func (s *State) refusalOf(n node) *placementv1.Refusal {
	for _, r := range s.refusals() {
		if !r.Gateway && (r.Address == n.Address || r.Name == n.Name && n.lostAddress()) {
			return r
		}
	}
	return nil
}

// lostAddress reports whether the map has no address for n, because another process has taken over the address.
func (n node) lostAddress() bool { return n.Address == placement.PlaceholderAddress(n.Id) }

// refusedJoins reports the servers that cannot join, unless another rule gives the reason.
func refusedJoins(s *State) (found []Finding) {
	for _, r := range s.refusals() {
		who := fmt.Sprintf("Node %s at %s", r.Name, r.Address)
		switch {
		case r.Name == "":
			who = "An unauthenticated caller at " + r.Address
			if s.memberFailsTLS(r.Address) {
				continue
			}
		case r.Gateway:
			who = "Gateway " + r.Name
			joined := func(g *placementv1.GatewayStatus) bool { return g.Name == r.Name && g.AgeMs < r.AgeMs }
			if slices.ContainsFunc(s.Cluster.Gateways, joined) {
				continue
			}
		case len(s.nodes(func(n node) bool { return s.refusalOf(n) == r && quotedByStorageRule(n, r) })) > 0:
			continue
		}
		f := Finding{
			Severity: Warning, Object: cmp.Or(r.Name, r.Address),
			Cause:    fmt.Sprintf("%s cannot join the cluster: %s.", who, r.Reason),
			Advice:   "Correct what the reason names, or stop the server. It keeps trying.",
			Commands: []string{command("cluster status", "")},
		}
		if r.Exited {
			f.Advice = fmt.Sprintf("It exited %v ago. Correct what the reason names, and start it again.",
				millis(r.AgeMs).Round(time.Second))
		}
		found = append(found, f)
	}
	return found
}

// quotedByStorageRule reports whether the finding of dataLost or nodeExited for n has the reason of r.
func quotedByStorageRule(n node, r *placementv1.Refusal) bool {
	return storageFault(n) && (n.status.EmptyDirectory || n.status.ExitReason == r.Reason)
}

// memberFailsTLS reports whether a node at the given IP address is at either end of a link whose TLS handshake fails.
func (s *State) memberFailsTLS(ip string) bool {
	const rejected = placementv1.LinkFailure_LINK_FAILURE_TLS
	all := s.nodes(anyNode)
	return slices.ContainsFunc(all, func(n node) bool {
		host, _, _ := net.SplitHostPort(n.Address)
		return host == ip && slices.ContainsFunc(all, func(peer node) bool {
			return n.link(peer).GetFailure() == rejected || peer.link(n).GetFailure() == rejected
		})
	})
}
