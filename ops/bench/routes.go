package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os/exec"
	"slices"
	"time"
)

// A route determines the servers to which the clients of a setup connect.
type route int

const (
	toAny       route = iota // Mortise's clients choose at random, and those of the peers use the servers in turn
	toAllInTurn              // the first client connects to the leader, and the others to the following servers
	toLeader                 // in Mortise, to the gateway of the node that leads all lock shards
	toFollower               // in Mortise, to the gateway of a node that leads no lock shard
)

// leaderTimeout bounds the wait for a peer's server to report whether it leads.
const leaderTimeout = 10 * time.Second

// endpointsFor returns the endpoints of a route. A system with one endpoint has no choice of routes.
func (c *cluster) endpointsFor(ctx context.Context, s setup, o options) ([]string, error) {
	if s.route == toAny || len(c.endpoints) == 1 {
		return c.endpoints, nil
	}
	leader, err := c.leader(ctx, s.system, o)
	if err != nil {
		return nil, fmt.Errorf("locating the leader: %w", err)
	}
	inTurn := slices.Concat(c.endpoints[leader:], c.endpoints[:leader])
	switch s.route {
	case toLeader:
		return inTurn[:1], nil
	case toFollower:
		return inTurn[1:2], nil
	}
	return inTurn, nil
}

// leader returns the index of the leader's endpoint.
func (c *cluster) leader(ctx context.Context, s *system, o options) (int, error) {
	if s.isMortise() {
		return 0, c.gatherLeaders(ctx, o)
	}
	for i, endpoint := range c.endpoints {
		leads, err := s.leads(ctx, endpoint)
		if leads || err != nil {
			return i, err
		}
	}
	return 0, errors.New("no server leads")
}

// gatherLeaders makes the first node the leader of all lock shards, as one node normally is. It pauses the balancer,
// which would otherwise move the leaders of each cluster at a different time.
func (c *cluster) gatherLeaders(ctx context.Context, o options) error {
	if err := c.pauseBalancer(ctx, o); err != nil {
		return err
	}
	l, err := readLayout(ctx, c.admin[0])
	if err != nil {
		return err
	}
	for _, s := range l.shards {
		if s.leader == l.nodes[0] {
			continue
		}
		log.Printf("  transferring the leadership of shard %d to the first node", s.Id)
		_, err := output(exec.CommandContext(ctx, o.mortise, "shard", "transfer-leader", fmt.Sprint(s.Id),
			"--to", fmt.Sprint(l.nodes[0]), "--yes", "--endpoints", c.admin[0]))
		if err != nil {
			return err
		}
	}
	return nil
}
