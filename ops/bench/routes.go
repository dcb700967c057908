package main

import (
	"context"
	"fmt"
	"log"
	"os/exec"
	"slices"
)

// A route determines the servers to which the clients of a setup connect.
type route int

const (
	toAny       route = iota // Mortise's clients choose at random, and those of the peers use the servers in turn
	toAllInTurn              // the first client connects to the leader, and the others to the following servers
	toLeader
	toFollower
)

// endpointsFor returns the endpoints of a route. With any route but toAny, Mortise's first node then leads all shards.
func (c *cluster) endpointsFor(ctx context.Context, s setup, o options) ([]string, error) {
	if s.route == toAny || len(c.endpoints) == 1 {
		return c.endpoints, nil
	}
	var leader int
	var err error
	if s.system.isMortise() {
		err = c.gatherLeaders(ctx, o)
	} else {
		leader, err = s.system.leader(ctx, c.endpoints)
	}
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
