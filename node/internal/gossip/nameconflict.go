package gossip

import (
	"encoding/json"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// NameConflict describes two live nodes with the same name, usually caused by a copied configuration.
type NameConflict struct {
	// Known is the node that Members lists; Other is the one that memberlist ignores.
	Known, Other Member

	// misses counts the consecutive checks that have shown neither a conflict nor a move.
	misses int
}

// move is a node that answers at Other, and no longer at Known. Memberlist accepts a new address only some time after
// it has declared the old one dead, which takes longer than a lease.
type move struct {
	NameConflict
	answered time.Time
}

// moveAge is how long a move is believed without an answer. It covers a few lost pings.
const moveAge = 3 * (nameCheckInterval + maxRTT)

// maxMisses bounds the checks of an unconfirmed conflict. One check is not enough, because a ping can be lost, and
// memberlist may not report the conflict again for minutes.
const maxMisses = 10

// nameAdvice covers a node that has no cluster yet, and may be meant for another one.
const nameAdvice = "if the new node is meant for another cluster, correct its gossip.join and cluster key; otherwise " +
	"give it a unique name"

// maxSuspects bounds the unconfirmed name conflicts.
const maxSuspects = 64

// NameConflicts returns the confirmed name conflicts, sorted by name. In a conflict over this node's name,
// [NameConflict.Known] is this node.
func (g *Gossip) NameConflicts() []NameConflict {
	g.mu.Lock()
	defer g.mu.Unlock()
	all := slices.Collect(maps.Values(g.conflicts))
	slices.SortFunc(all, func(a, b NameConflict) int { return strings.Compare(a.Known.Name, b.Known.Name) })
	return all
}

// NotifyConflict implements memberlist.ConflictDelegate and runs under memberlist's lock. A restart with a
// new address also triggers it, so checkNames has to confirm the conflict.
func (g *Gossip) NotifyConflict(known, other *memberlist.Node) {
	g.mu.Lock()
	defer g.mu.Unlock()
	c := NameConflict{Known: memberOf(known), Other: memberOf(other)}
	if len(g.suspects) < maxSuspects && !otherCluster(c.Known.ClusterID, c.Other.ClusterID) {
		g.suspects[known.Name] = c
	}
}

func memberOf(n *memberlist.Node) Member {
	m := Member{}
	_ = json.Unmarshal(n.Meta, &m) // on error, the gossip address still identifies the node
	m.Name, m.Gossip = n.Name, n.Address()
	return m
}

const nameCheckInterval = time.Second

// checkNames pings both addresses of each suspected or known conflict. A node acknowledges only pings for its
// own name, so two acks confirm the conflict, and one from the other address alone shows a move.
func (g *Gossip) checkNames() {
	g.mu.Lock()
	own, suspects := g.self.Name, g.suspects
	g.suspects = map[string]NameConflict{}
	for name, d := range g.conflicts {
		if _, again := suspects[name]; !again {
			suspects[name] = d
		}
	}
	for name, m := range g.moves {
		if _, again := suspects[name]; !again {
			suspects[name] = m.NameConflict
		}
	}
	g.mu.Unlock()
	var checks sync.WaitGroup // concurrent, because each move waits for a timeout at the old address
	for name, s := range suspects {
		checks.Go(func() { g.checkName(name, name == own, s) })
	}
	checks.Wait()
}

// checkName checks one conflict. own means that it concerns this node's name.
func (g *Gossip) checkName(name string, own bool, s NameConflict) {
	answered := g.ping(s.Other)
	confirmed := answered && (own || g.ping(s.Known))
	retry := s
	retry.misses, s.misses = s.misses+1, 0
	g.mu.Lock()
	if answered && s.Other.Node != 0 && s.Other.Node == s.Known.Node {
		g.moves[name] = move{s, time.Now()}
	}
	m := g.moves[name]
	if confirmed || m.Other.Gossip == g.members[name].Gossip || time.Since(m.answered) > moveAge {
		delete(g.moves, name)
	}
	_, logged := g.conflicts[name]
	delete(g.conflicts, name)
	if confirmed {
		g.conflicts[name] = s
	}
	_, moved := g.moves[name]
	_, reported := g.suspects[name]
	settled := confirmed || moved || s.Other.Gossip == g.members[name].Gossip
	if !settled && !reported && retry.misses < maxMisses && len(g.suspects) < maxSuspects {
		g.suspects[name] = retry
	}
	g.mu.Unlock()
	switch {
	case !confirmed || logged:
	case own:
		g.log.Error("another node has this node's name; "+nameAdvice,
			"name", name, "other", s.Other.displayAddress())
	default:
		g.log.Error("two nodes have the same name; "+nameAdvice,
			"name", name, "one", s.Known.displayAddress(), "other", s.Other.displayAddress())
	}
}

func (g *Gossip) ping(m Member) bool {
	at, err := net.ResolveUDPAddr("udp", m.Gossip)
	if err != nil {
		return false
	}
	_, err = g.list.Ping(m.Name, at)
	return err == nil
}

// displayAddress returns the address that identifies the node in messages.
func (m Member) displayAddress() string {
	if m.Address != "" {
		return m.Address
	}
	return m.Gossip
}

// String describes the conflict for an error message.
func (n NameConflict) String() string {
	return "two nodes are named " + n.Known.Name + ", at " + n.Known.displayAddress() + " and " +
		n.Other.displayAddress() + "; names must be unique"
}
