//go:build system

package placementsim

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/planner"
)

// TestScenarios runs the data-driven scripts in testdata. scenario.command defines the commands, and -rewrite
// updates the expected output.
func TestScenarios(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		s := &scenario{rates: make(map[uint32]float64)}
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			out := s.command(t, d)
			if s.c != nil {
				for _, v := range s.c.Result.Violations {
					t.Errorf("%s: %s", d.Pos, v)
				}
				s.c.Result.Violations = nil
			}
			if out == "" {
				return "ok\n"
			}
			return out
		})
	})
}

type scenario struct {
	c           *Cluster
	rates       map[uint32]float64
	defaultRate float64
	printed     int
	hotLocks    []HotLock
}

func (s *scenario) load(shard uint32, _ time.Duration, _ uint64, _ time.Duration) float64 {
	if r, ok := s.rates[shard]; ok {
		return r
	}
	return s.defaultRate
}

func (s *scenario) command(t *testing.T, d *datadriven.TestData) string {
	state := func(to placementv1.NodeState) string {
		return s.each(d, func(id uint64) error {
			return s.c.Apply(&placementv1.SetNodeStateRequest{Node: id, State: to})
		})
	}
	switch d.Cmd {
	case "cluster": // region=nodes ... shards=n
		cfg := Config{Nodes: make(map[string]int), Seed: 1, Load: s.load, HotLocks: func(time.Duration) []HotLock {
			return s.hotLocks
		}}
		for _, a := range d.CmdArgs {
			n, err := strconv.Atoi(a.Vals[0])
			if err != nil {
				t.Fatal(err)
			}
			if a.Key == "shards" {
				cfg.Shards = n
			} else {
				cfg.Nodes[a.Key] = n
			}
		}
		c, err := New(cfg)
		if err != nil {
			return err.Error() + "\n"
		}
		s.c = c
	case "load": // shard=commands/s ...; all=commands/s sets the default
		for _, a := range d.CmdArgs {
			rate, err := strconv.ParseFloat(a.Vals[0], 64)
			if err != nil {
				t.Fatal(err)
			}
			if id, err := strconv.Atoi(a.Key); err == nil {
				s.rates[uint32(id)] = rate
			} else {
				s.defaultRate = rate
			}
		}
	case "contend": // name=acquires/s ...; without arguments, contention ends
		s.hotLocks = nil
		for _, a := range d.CmdArgs {
			rate, err := strconv.ParseFloat(a.Vals[0], 64)
			if err != nil {
				t.Fatal(err)
			}
			s.hotLocks = append(s.hotLocks, HotLock{a.Key, rate})
		}
	case "names": // prefix=fraction of all names ...
		s.c.cfg.Shares = make(map[string]float64)
		for _, a := range d.CmdArgs {
			s.c.cfg.Shares[a.Key], _ = strconv.ParseFloat(a.Vals[0], 64)
		}
	case "pin": // prefix=region ...; the input is the reason
		for _, a := range d.CmdArgs {
			if err := s.c.Apply(&placementv1.SetPinRequest{Prefix: a.Key, Region: a.Vals[0], Actor: "ann",
				Reason: strings.TrimSpace(d.Input)}); err != nil {
				return err.Error() + "\n"
			}
		}
	case "survive": // zone|region prefix=region
		return result(s.c.Apply(&placementv1.SetPinRequest{
			Prefix: d.CmdArgs[1].Key, Region: d.CmdArgs[1].Vals[0], SurvivesRegion: new(d.CmdArgs[0].Key == "region"),
			Actor: "ann",
		}))
	case "remove-region": // region
		return result(s.c.Apply(&placementv1.RemoveRegionRequest{Region: d.CmdArgs[0].Key}))
	case "voters": // duration; runs that long, and prints the shards that survive the loss of a region
		d.Cmd = "run"
		s.command(t, d)
		return s.c.drawVoters()
	case "promote": // prefix=region, from all leaderless shards in other regions; "all" is the empty prefix
		c := &placementv1.PromotePinCommand{Request: &placementv1.PromotePinRequest{
			Prefix: strings.TrimPrefix(d.CmdArgs[0].Key, "all"), Region: d.CmdArgs[0].Vals[0], Actor: "ann",
		}}
		for _, g := range s.c.groups[1:] {
			if x := placement.ShardByID(s.c.Map(), g.id); x != nil && g.leader == 0 && x.Region != c.Request.Region &&
				len(x.Owns) > 0 {
				c.FromShards = append(c.FromShards, g.id)
			}
		}
		return result(s.c.Apply(c))
	case "unpin": // prefix
		return result(s.c.Apply(&placementv1.RemovePinRequest{Prefix: d.CmdArgs[0].Key}))
	case "misplaced":
		out := ""
		for _, x := range placement.MisplacedNames(s.c.Map()) {
			out += fmt.Sprintf("shard %d has names of %q, which belong in %s\n", x.Shard, x.Pin.Prefix, x.Region)
		}
		return cmp.Or(out, "no misplaced names\n")
	case "run": // duration; prints the executor's events
		length, err := time.ParseDuration(d.CmdArgs[0].Key)
		if err != nil {
			t.Fatal(err)
		}
		s.c.Run(length)
		events := s.c.Events[s.printed:]
		s.printed = len(s.c.Events)
		const most = 12
		out := strings.Join(events[:min(most, len(events))], "\n") + "\n"
		if len(events) > most {
			out += fmt.Sprintf("and %d more\n", len(events)-most)
		}
		if len(events) == 0 {
			return "nothing happened\n"
		}
		return out
	case "kill":
		return s.each(d, func(id uint64) error { s.c.Kill(id); return nil })
	case "slow":
		return s.each(d, func(id uint64) error { s.c.Slow(id); return nil })
	case "start":
		return s.each(d, func(id uint64) error { s.c.Start(id); return nil })
	case "join": // region=zone ...
		for _, a := range d.CmdArgs {
			if err := s.c.Join(a.Key, a.Vals[0]); err != nil {
				return err.Error() + "\n"
			}
		}
	case "activate":
		return state(placementv1.NodeState_NODE_STATE_ACTIVE)
	case "drain":
		return state(placementv1.NodeState_NODE_STATE_DRAINING)
	case "decommission":
		return state(placementv1.NodeState_NODE_STATE_DECOMMISSIONING)
	case "remove":
		return s.each(d, func(id uint64) error { return s.c.Apply(&placementv1.RemoveNodeCommand{Node: id}) })
	case "cancel":
		return s.each(d, func(id uint64) error {
			return s.c.Apply(&placementv1.CancelOperatorRequest{Operator: id, Reason: "by hand"})
		})
	case "pause":
		return result(s.c.Apply(s.c.EditBalance(func(b *placementv1.Balance) {
			b.PausedBy, b.PauseReason = "ann", strings.TrimSpace(d.Input)
		})))
	case "resume":
		return result(s.c.Apply(s.c.EditBalance(func(b *placementv1.Balance) { b.PausedBy = "" })))
	case "move": // shard replica node, as an admin request
		a := [3]uint64{}
		for i := range a {
			a[i], _ = strconv.ParseUint(d.CmdArgs[i].Key, 10, 64)
		}
		return result(s.c.Apply(&placementv1.BeginMoveCommand{
			Shard: uint32(a[0]), Leave: a[1:2], Join: a[2:3], Actor: "ann", Reason: "by hand",
		}))
	case "plan": // a dry run
		plan := planner.Make(s.c.driver.executor.ClusterState(s.c.now, s.c.Map(), s.c.driver.loads))
		if out := describePlan(plan, s.c.Map()); out != "" {
			return out
		}
		return "no changes planned\n"
	case "safe":
		return s.each(d, func(id uint64) error {
			ok, why := planner.SafeToStop(s.c.driver.executor.ClusterState(s.c.now, s.c.Map(), s.c.driver.loads), id)
			if ok {
				return fmt.Errorf("node %d is safe to stop", id)
			}
			return fmt.Errorf("node %d is not safe to stop: %s", id, strings.Join(why, "; "))
		})
	case "shard": // id ...
		return s.each(d, func(id uint64) error {
			var members []string
			l := placement.ShardByID(s.c.Map(), uint32(id))
			for _, r := range l.GetReplicas() {
				members = append(members, fmt.Sprintf("%d on node %d", r.Id, r.Node))
			}
			owns := ""
			for _, o := range l.GetOwns() {
				owns += fmt.Sprintf(", %s%016x-%016x", o.Prefix, o.HashFirst, o.HashLast)
				if len(o.Excluded) > 0 {
					owns += " without " + strings.Join(o.Excluded, ", ")
				}
			}
			return fmt.Errorf("shard %d, led by node %d with %.0f commands/s: replicas %s; names %s",
				id, s.c.groups[id].leader, s.c.groups[id].rate,
				strings.Join(members, ", "), cmp.Or(strings.TrimPrefix(owns, ", "), "none"))
		})
	case "nodes":
		return s.c.draw()
	default:
		t.Fatalf("%s: unknown command %s", d.Pos, d.Cmd)
	}
	return ""
}

func (s *scenario) each(d *datadriven.TestData, do func(uint64) error) string {
	out := ""
	for _, a := range d.CmdArgs {
		id, _ := strconv.ParseUint(a.Key, 10, 64)
		if err := do(id); err != nil {
			out += err.Error() + "\n"
		}
	}
	return out
}

func result(err error) string {
	if err != nil {
		return err.Error() + "\n"
	}
	return ""
}

// draw formats each node's state, replica count and leader load.
func (c *Cluster) draw() string {
	replicas, leads, work := make(map[uint64]int), make(map[uint64]int), make(map[uint64]float64)
	for _, s := range c.Map().Shards {
		for _, r := range s.Replicas {
			replicas[r.Node]++
		}
	}
	for _, g := range c.groups {
		leads[g.leader]++
		work[g.leader] += g.rate
	}
	var b strings.Builder
	for _, n := range c.Map().Nodes {
		state := "active"
		if !placement.Active(n) {
			state = placement.StateName(n)
		}
		if !c.up(n.Id) {
			state += ", down"
		}
		fmt.Fprintf(&b, "%s in %s/%s (%s): %d replicas, leads %d with %.0f commands/s\n",
			n.Name, n.Region, n.Zone, state, replicas[n.Id], leads[n.Id], work[n.Id])
	}
	if n := len(c.Map().Operators) + len(c.Map().Migrations); n > 0 {
		fmt.Fprintf(&b, "%d operators in progress\n", n)
	}
	return b.String()
}

// drawVoters formats the home, the leader and the replicas of each shard that survives the loss of a region.
func (c *Cluster) drawVoters() string {
	var b strings.Builder
	for _, s := range c.Map().Shards {
		if !s.SurvivesRegion {
			continue
		}
		var nodes, prefixes []string
		for _, r := range s.Replicas {
			nodes = append(nodes, c.nodes[r.Node].Region+"/"+c.nodes[r.Node].Name)
		}
		for _, o := range s.Owns {
			prefixes = append(prefixes, o.Prefix)
		}
		slices.Sort(nodes)
		fmt.Fprintf(&b, "shard %d %q: home %s, leader in %s, replicas %v\n", s.Id, slices.Compact(prefixes), s.Region,
			placement.NodeByID(c.Map(), c.groups[s.Id].leader).GetRegion(), nodes)
	}
	return cmp.Or(b.String(), "none\n")
}

// describePlan formats a plan with one line per change or note.
func describePlan(p planner.Plan, m *placementv1.Map) string {
	var b strings.Builder
	name := func(id uint64) string { return placement.NodeName(m, id) }
	for _, c := range p.Cancels {
		fmt.Fprintf(&b, "cancel operator %d: %s\n", c.Operator, c.Reason)
	}
	for _, t := range p.Transfers {
		fmt.Fprintf(&b, "shard %d: transfer leadership from %s to %s (%s)\n",
			t.Shard, name(t.From), name(t.To), t.Explanation)
	}
	for _, mv := range p.Moves {
		s := placement.ShardByID(m, mv.Shard)
		var steps []string
		for _, id := range mv.Join {
			steps = append(steps, "add a replica on "+name(id))
		}
		for _, id := range mv.Leave {
			steps = append(steps, "remove the replica on "+name(placement.ReplicaByID(s, id).GetNode()))
		}
		fmt.Fprintf(&b, "shard %d: %s (%s)\n", mv.Shard, strings.Join(steps, ", "), mv.Explanation)
	}
	for _, mig := range p.Migrations {
		subject, to := "half of its load", "a new shard"
		switch mig.Kind {
		case placementv1.MigrationKind_MIGRATION_KIND_MERGE:
			subject = "all its names"
		case placementv1.MigrationKind_MIGRATION_KIND_ISOLATE:
			subject = "one name"
		case placementv1.MigrationKind_MIGRATION_KIND_HOME:
			subject = "misplaced names"
		}
		if mig.ToShard != 0 {
			to = fmt.Sprintf("shard %d", mig.ToShard)
		}
		fmt.Fprintf(&b, "shard %d: migrate %s to %s (%s)\n", mig.FromShard, subject, to, mig.Explanation)
	}
	for _, n := range p.Notes {
		fmt.Fprintf(&b, "note: %s\n", n)
	}
	return b.String()
}
