package gossip

import (
	"context"
	"encoding/json"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"
)

// Namesakes are two nodes that run under one name, most often because a
// configuration was copied. Others see one of them only.
type Namesakes struct {
	// Known is the one among the members, as this node sees them; Other is left
	// out.
	Known, Other Member
}

// maxNamesakes bounds the names that are looked after at once.
const maxNamesakes = 64

// Namesakes lists those that answered at both addresses lately, in order of name.
// Of this node's own name Known is this node.
func (g *Gossip) Namesakes() []Namesakes {
	g.mu.Lock()
	defer g.mu.Unlock()
	all := slices.Collect(maps.Values(g.doubles))
	slices.SortFunc(all, func(a, b Namesakes) int { return strings.Compare(a.Known.Name, b.Known.Name) })
	return all
}

// NotifyConflict implements memberlist.ConflictDelegate. A node that came back
// with another address looks the same for a while, so this is a suspicion only.
// Memberlist holds a lock meanwhile.
func (g *Gossip) NotifyConflict(known, other *memberlist.Node) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.suspects) < maxNamesakes {
		g.suspects[known.Name] = Namesakes{memberOf(known), memberOf(other)}
	}
}

func memberOf(n *memberlist.Node) Member {
	m := Member{}
	_ = json.Unmarshal(n.Meta, &m) // without it the gossip address must do
	m.Name, m.Gossip = n.Name, n.Address()
	return m
}

// checkNamesEvery is the time between two looks at names that two nodes seem to have.
const checkNamesEvery = time.Second

func (g *Gossip) watchNames(ctx context.Context) {
	t := time.NewTicker(checkNamesEvery)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
			g.checkNames()
		}
	}
}

// checkNames asks at both addresses of each name that two nodes seem to have. Only
// a node of that name answers.
func (g *Gossip) checkNames() {
	g.mu.Lock()
	own, suspects := g.self.Name, g.suspects
	g.suspects = map[string]Namesakes{}
	for name, d := range g.doubles {
		if _, again := suspects[name]; !again {
			suspects[name] = d
		}
	}
	g.mu.Unlock()
	for name, s := range suspects {
		two := (name == own || g.answers(s.Known)) && g.answers(s.Other)
		g.mu.Lock()
		_, told := g.doubles[name]
		delete(g.doubles, name)
		if two {
			g.doubles[name] = s
		}
		g.mu.Unlock()
		switch {
		case !two || told:
		case name == own:
			g.log.Error("another node has this node's name; names must be unique: give one of the two another name and start it again",
				"name", name, "other", s.Other.where())
		default:
			g.log.Error("two nodes have the same name; names must be unique: give one of them another name and start it again",
				"name", name, "one", s.Known.where(), "other", s.Other.where())
		}
	}
}

func (g *Gossip) answers(m Member) bool {
	at, err := net.ResolveUDPAddr("udp", m.Gossip)
	if err != nil {
		return false
	}
	_, err = g.list.Ping(m.Name, at)
	return err == nil
}

// where is the address by which an operator finds a node.
func (m Member) where() string {
	if m.Address != "" {
		return m.Address
	}
	return m.Gossip
}

// String says which two nodes have the name.
func (n Namesakes) String() string {
	return "two nodes are named " + n.Known.Name + ", at " + n.Known.where() + " and " + n.Other.where() + "; names must be unique"
}
