package driver

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/placement"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// countPatience bounds the wait for what moves, countsAtOnce the leaders that are
	// asked for it at a time.
	countPatience = 3 * time.Second
	countsAtOnce  = 64
	// A caller in the old home waits for at most so many round trips: for the slice to
	// arrive, for a registration in the new shard, and for its own request there. Beside
	// that, entries are committed.
	pauseTrips, pauseCommits = 3, 30 * time.Millisecond
)

// SetPin answers the call of that name.
func (d *Driver) SetPin(ctx context.Context, q *placementv1.SetPinRequest) (*placementv1.SetPinResponse, error) {
	c := placement.SetPin{Prefix: q.Prefix, Region: q.Region, Automatic: q.Automatic, By: q.Actor, Reason: q.Reason}
	if q.Fallbacks != nil {
		c.Fallbacks = append([]string{}, q.Fallbacks.Regions...) // not nil, which would keep the old ones
	}
	generation, moves, err := d.changePin(ctx, c, q.Prefix, q.Actor, q.Reason, q.DryRun, fmt.Sprintf("pins %s to %s", wordsOf(q.Prefix), q.Region))
	if err != nil {
		return nil, err
	}
	return &placementv1.SetPinResponse{MapGeneration: generation, Moves: moves}, nil
}

// RemovePin answers the call of that name.
func (d *Driver) RemovePin(ctx context.Context, q *placementv1.RemovePinRequest) (*placementv1.RemovePinResponse, error) {
	generation, moves, err := d.changePin(ctx, placement.RemovePin{Prefix: q.Prefix}, q.Prefix, q.Actor, q.Reason, q.DryRun, "removes the pin of "+wordsOf(q.Prefix))
	if err != nil {
		return nil, err
	}
	return &placementv1.RemovePinResponse{MapGeneration: generation, Moves: moves}, nil
}

func wordsOf(prefix string) string {
	if prefix == "" {
		return "all names without a pin of their own"
	}
	return fmt.Sprintf("%q", prefix)
}

// changePin counts what moves because of a change of one prefix's pin, and makes it
// unless this is a dry run.
func (d *Driver) changePin(ctx context.Context, c placement.Command, prefix, by, reason string, dry bool, text string) (uint64, *placementv1.Rehoming, error) {
	if err := author(by, reason, true); err != nil {
		return 0, nil, err
	}
	var m, next *placementv1.Map
	if err := d.inOffice(func(o *office) (err error) {
		m = o.m
		if next, err = placement.Preview(m, c); err != nil {
			err = status.Error(codes.InvalidArgument, err.Error())
		}
		return err
	}); err != nil {
		return 0, nil, err
	}
	with := next // the one that has the pin
	if _, removes := c.(placement.RemovePin); removes {
		with = m
	}
	names, _ := placement.PinnedNames(with, prefix)
	moves := d.count(ctx, next, placement.AstrayAmong(next, names))
	if dry {
		return m.Generation, moves, nil
	}
	m, err := d.env.Propose(ctx, c)
	if err != nil {
		return 0, nil, err
	}
	d.told(nil, 0, by, fmt.Sprintf("%s; names in use that move: %d", text, moves.Names), reason)
	d.Wake()
	return m.Generation, moves, nil
}

// count asks the leaders of all shards concerned what of the names is in use.
func (d *Driver) count(ctx context.Context, m *placementv1.Map, strays []placement.Stray) *placementv1.Rehoming {
	ctx, cancel := context.WithTimeout(ctx, countPatience)
	defer cancel()
	leaders, out := make([]uint64, len(strays)), new(placementv1.Rehoming)
	_ = d.inOffice(func(o *office) error {
		distances := o.callers(d.env.Now()).Distances
		for i, x := range strays {
			leaders[i] = o.loads.Shard(x.Shard).Leader
			if trip, _ := distances.Between(placement.ShardByID(m, x.Shard).Region, x.Region); trip > 0 {
				out.PauseMs = max(out.PauseMs, uint64((pauseTrips*trip + pauseCommits).Milliseconds()))
			}
		}
		return nil
	})
	var mu sync.Mutex
	var asked sync.WaitGroup
	slots := make(chan struct{}, countsAtOnce)
	for i, x := range strays {
		if !slices.Contains(out.FromShards, x.Shard) {
			out.FromShards = append(out.FromShards, x.Shard)
		}
		slots <- struct{}{}
		asked.Go(func() {
			defer func() { <-slots }()
			r, err := d.countAt(ctx, m, leaders[i], x)
			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				out.Names, out.Holds, out.Waits = out.Names+r.Names, out.Holds+r.Holds, out.Waits+r.Waits
			} else if !slices.Contains(out.UncountedShards, x.Shard) {
				out.UncountedShards = append(out.UncountedShards, x.Shard)
			}
		})
	}
	asked.Wait()
	slices.Sort(out.UncountedShards)
	return out
}

// countAt asks the likely leader of a shard, then whom rejections name, then the others.
func (d *Driver) countAt(ctx context.Context, m *placementv1.Map, likely uint64, x placement.Stray) (r *nodev1.CountNamesResponse, err error) {
	q := &nodev1.CountNamesRequest{ClusterId: m.ClusterId, Shard: x.Shard, Names: placement.EncodeSelectors(x.Names)}
	var asked []uint64
	for _, replica := range placement.ShardByID(m, x.Shard).Replicas {
		node := likely
		if node == 0 || slices.Contains(asked, node) {
			node = replica.Node
		}
		if slices.Contains(asked, node) {
			continue
		}
		asked = append(asked, node)
		if r, err = d.env.CountNames(ctx, node, q); err == nil || ctx.Err() != nil {
			return r, err
		}
		likely = leaderNamed(err)
	}
	return nil, err
}

// ListPins answers the call of that name.
func (d *Driver) ListPins(context.Context, *placementv1.ListPinsRequest) (r *placementv1.ListPinsResponse, err error) {
	err = d.inOffice(func(o *office) error {
		r = new(placementv1.ListPinsResponse)
		elsewhere := make(map[string][]uint32)
		for _, x := range placement.Astray(o.m) {
			elsewhere[x.Pin.Prefix] = append(elsewhere[x.Pin.Prefix], x.Shard)
		}
		for _, p := range o.m.Pins {
			r.Pins = append(r.Pins, &placementv1.PinStatus{Pin: p, MisplacedShards: elsewhere[p.Prefix]})
		}
		o.tellCallers(r)
		return nil
	})
	return r, err
}
