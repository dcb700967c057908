package gossip

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"
)

const (
	// strangerAge is how long a stranger is remembered. It covers several of its attempts to join.
	strangerAge  = 3 * rejoinInterval
	maxStrangers = 16
)

var errOtherCluster = errors.New("the node belongs to another cluster")

// stranger is a node that gossips with this one, but cannot be a member.
type stranger struct {
	Member
	seen time.Time
}

// Strangers returns the nodes of other clusters that were seen recently, sorted by gossip address. Of a node with a
// different cluster key, only the host is known, and is in Gossip.
func (g *Gossip) Strangers() (all []Member) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.forgetStrangers()
	for _, s := range g.strangers {
		all = append(all, s.Member)
	}
	slices.SortFunc(all, func(a, b Member) int { return strings.Compare(a.Gossip, b.Gossip) })
	return all
}

// forgetStrangers requires mu.
func (g *Gossip) forgetStrangers() {
	maps.DeleteFunc(g.strangers, func(_ string, s stranger) bool { return time.Since(s.seen) > strangerAge })
}

// recordStranger reports whether m is new.
func (g *Gossip) recordStranger(m Member) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.forgetStrangers()
	_, known := g.strangers[m.Gossip]
	if !known && len(g.strangers) == maxStrangers {
		return false
	}
	g.strangers[m.Gossip] = stranger{m, time.Now()}
	return !known
}

// NotifyAlive implements memberlist.AliveDelegate. It keeps the pools of two clusters that share a key apart, so that
// equal names in them do not conflict.
func (g *Gossip) NotifyAlive(n *memberlist.Node) error {
	m := memberOf(n)
	g.mu.Lock()
	own := g.self.ClusterID
	g.mu.Unlock()
	if !otherCluster(own, m.ClusterID) {
		if g.onSighting != nil {
			g.onSighting(m)
		}
		return nil
	}
	if g.recordStranger(m) {
		g.log.Warn("ignoring a node of another cluster that has the same cluster key: correct gossip.join on the "+
			"server that lists the wrong cluster, and give each cluster its own key",
			"name", m.Name, "gossip", m.Gossip, "cluster", m.ClusterID)
	}
	return errOtherCluster
}

func otherCluster(a, b string) bool { return a != "" && b != "" && a != b }

// onKeyMismatch explains a decryption failure, whose only other symptom is that the nodes do not discover each other.
func (g *Gossip) onKeyMismatch(host string) {
	if g.recordStranger(Member{Gossip: host}) {
		g.log.Error("cannot decrypt gossip from a node with a different cluster key: if it belongs to this cluster, "+
			"give both the same cluster_key_file; otherwise correct gossip.join", "from", host)
	}
}
