package placementsim

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/planner"
	"github.com/mortise-lock/mortise/shard"
)

// Tick is the simulation's time step.
const Tick = 100 * time.Millisecond

// Simulated delays.
const (
	networkDelay  = Tick
	electionDelay = 12 * Tick
	// catchUpDelay is how long a new learner needs to receive the snapshot and the log.
	catchUpDelay = 4 * time.Second
)

// Config describes a cluster.
type Config struct {
	// Nodes is the node count by region, at most 500 in total. Zones a, b and c are assigned round-robin.
	Nodes  map[string]int
	Shards int // per region
	Seed   uint64
	// Load returns the commands/s on the lock names that the given shard initially owned. It also receives
	// the node that now leads the shard owning those names, and the time at which that node became leader.
	// Half of the commands are acquires, uniform over the hash range. Nil means no load.
	Load func(shard uint32, now time.Duration, leader uint64, since time.Duration) float64
	// Base returns the fraction of a node's CPUs that other work uses, such as that of its gateway. It may be nil.
	Base func(node uint64) float64
	// Shares maps prefixes, which must not nest, to their fraction of all names and load. It may be nil.
	Shares map[string]float64
	// HotLocks returns the contended locks, whose load is added to Load. It may be nil.
	HotLocks func(now time.Duration) []HotLock
	// Plan, if set, replaces planner.Make as the scheduling policy.
	Plan func(planner.ClusterState) planner.Plan
	// ResponseLossPercent is the percentage of responses to the placement driver's requests that are dropped.
	ResponseLossPercent int
}

// HotLock is a contended lock. It receives the given number of acquires per second, all of which have to
// wait.
type HotLock struct {
	Name     string
	Acquires float64
}

// Cluster is a simulated cluster. Create it with New, then alternate Run with faults and admin commands.
type Cluster struct {
	cfg          Config
	now          time.Duration
	random       uint64
	machine      *placement.Machine
	nodes        map[uint64]*node
	groups       []*group           // every Raft group ever created, by shard ID
	initialNames [][]shard.Selector // the names that each shard owned at bootstrap, by shard ID
	driver       *driver
	due          []event
	// checkElections makes the next tick look for groups that need a new leader. It is set when a node starts
	// or stops, when a group's members change, and while a group has no leader.
	checkElections bool
	Result         Result
	// Events are the executor's events with timestamps.
	Events []string
}

type node struct {
	*placementv1.Node
	up      bool
	since   time.Duration
	process uint64
	// mute drops the node's load reports.
	mute bool
	// slow keeps new replicas on the node from ever catching up.
	slow bool
	// demand is the present work as a fraction of the node's capacity. It exceeds 1 if the node is saturated.
	demand float64
	// workerBusy and cpu are the total times for which its only worker and its process have run.
	workerBusy, cpu time.Duration
}

// event is a scheduled callback.
type event struct {
	at time.Duration
	do func()
}

// New makes a cluster that has just been bootstrapped, each shard led by its
// preferred leader.
func New(cfg Config) (*Cluster, error) {
	var infos []*placementv1.Node
	for _, region := range slices.Sorted(maps.Keys(cfg.Nodes)) {
		for i := range cfg.Nodes[region] {
			infos = append(infos, info(region, len(infos)+1, string(rune('a'+i%3))))
		}
	}
	m, err := placement.InitialMap("00112233445566778899aabbccddeeff", infos, cfg.Shards, 0)
	if err != nil {
		return nil, err
	}
	machine, err := placement.NewMachine(m, 0)
	if err != nil {
		return nil, err
	}
	c := &Cluster{cfg: cfg, random: cfg.Seed, machine: machine, nodes: make(map[uint64]*node)}
	if c.cfg.Load == nil {
		c.cfg.Load = func(uint32, time.Duration, uint64, time.Duration) float64 { return 0 }
	}
	if c.cfg.Base == nil {
		c.cfg.Base = func(uint64) float64 { return 0 }
	}
	if c.cfg.Plan == nil {
		c.cfg.Plan = planner.Make
	}
	for _, s := range m.Shards {
		g := &group{
			id: s.Id, term: 1, leader: placement.PreferredLeader(s),
			ownership: ownership{owns: placement.Selectors(s), parts: []part{{s.Id, 1}}},
		}
		for _, r := range s.Replicas {
			g.members = append(g.members, &member{replica: r.Id, node: r.Node, voter: true})
		}
		c.groups, c.initialNames = append(c.groups, g), append(c.initialNames, g.owns)
	}
	c.syncWithMap()
	c.Result.excess = c.excess()
	return c, nil
}

func info(region string, id int, zone string) *placementv1.Node {
	return &placementv1.Node{
		Id: uint64(id), Name: fmt.Sprintf("n%d", id), Address: fmt.Sprintf("n%d:7422", id), Region: region, Zone: zone,
	}
}

// Map returns the current map, which must not be modified.
func (c *Cluster) Map() *placementv1.Map { return c.machine.Map() }

// Now returns the simulated time since bootstrap.
func (c *Cluster) Now() time.Duration { return c.now }

// syncWithMap creates the nodes and groups that were added to the map and stops the groups that were removed.
func (c *Cluster) syncWithMap() {
	for id := uint32(len(c.groups)); id < c.Map().NextShardId; id++ {
		g := &group{id: id, term: 1, electionStart: c.now}
		if s := placement.ShardByID(c.Map(), id); s != nil {
			g.members = []*member{
				{replica: s.BootstrapReplica, node: placement.ReplicaByID(s, s.BootstrapReplica).Node, voter: true},
			}
		}
		c.groups, c.checkElections = append(c.groups, g), true
	}
	for _, g := range c.groups {
		if placement.ShardByID(c.Map(), g.id) == nil {
			g.removed, g.leader, g.members = true, 0, nil
		}
	}
	for _, n := range c.Map().Nodes {
		if c.nodes[n.Id] == nil {
			c.nodes[n.Id] = &node{up: true, since: c.now, process: 1}
		}
		c.nodes[n.Id].Node = n
	}
}

// Apply applies a command to the map and returns its rejection, if any.
func (c *Cluster) Apply(cmd placement.Command) error {
	data, err := placement.EncodeCommand(cmd)
	if err != nil {
		return err
	}
	res, err := c.machine.Apply(c.machine.Applied()+1, 1, data)
	if err != nil {
		return err
	}
	if move, ok := cmd.(*placementv1.BeginMoveCommand); ok && move.Degraded && res.Rejected == nil {
		c.Result.excess[move.Shard] = math.MaxInt
	}
	c.syncWithMap()
	return res.Rejected
}

// EditBalance returns the command that changes the balancer's current settings.
func (c *Cluster) EditBalance(edit func(*placementv1.Balance)) placement.Command {
	return &placementv1.UpdateSettingsRequest{Settings: placement.EditBalance(c.Map().Settings, edit)}
}

// Join adds a node.
func (c *Cluster) Join(region, zone string) error {
	n := info(region, int(c.Map().NextNodeId), zone)
	n.JoinNonce = n.Id
	if !slices.ContainsFunc(c.Map().Nodes, func(o *placementv1.Node) bool { return o.Region == region }) {
		defer func() { maps.Copy(c.Result.excess, c.excess()) }() // a third region adds a limit per region
	}
	return c.Apply(&placementv1.AddNodeCommand{Node: n})
}

// Kill stops nodes immediately. They keep their state, and [Cluster.Start] restarts them.
func (c *Cluster) Kill(ids ...uint64) {
	for _, id := range ids {
		c.nodes[id].up = false
	}
	c.checkElections = true
}

// Start starts nodes that were killed.
func (c *Cluster) Start(ids ...uint64) {
	for _, id := range ids {
		if n := c.nodes[id]; !n.up {
			n.up, n.since, n.process = true, c.now, n.process+1
		}
	}
	c.checkElections = true
}

// Slow keeps new replicas on the nodes from ever catching up.
func (c *Cluster) Slow(ids ...uint64) {
	for _, id := range ids {
		c.nodes[id].slow = true
	}
}

// Run advances the simulation by d.
func (c *Cluster) Run(d time.Duration) {
	for end := c.now + d; c.now < end; {
		c.now += Tick
		c.runDueEvents()
		c.elect()
		c.assign()
		c.migrateSpans()
		second := c.now%time.Second == 0
		if second {
			c.generateLoad()
		}
		c.drive(second)
		if second {
			c.measure()
		}
	}
}

// later schedules a callback to run after d.
func (c *Cluster) later(d time.Duration, do func()) {
	c.due = append(c.due, event{c.now + d, do})
}

func (c *Cluster) runDueEvents() {
	due := c.due
	c.due = nil
	for _, e := range due {
		if e.at <= c.now {
			e.do()
		} else {
			c.due = append(c.due, e)
		}
	}
}

// rand returns a pseudo-random number in [0, n), using splitmix64.
func (c *Cluster) rand(n int) int {
	c.random += 0x9e3779b97f4a7c15
	z := c.random
	z = (z ^ z>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return int((z ^ z>>31) % uint64(n))
}
