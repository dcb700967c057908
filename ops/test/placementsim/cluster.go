package placementsim

import (
	"fmt"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/planner"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// Tick is the model's step of time.
const Tick = 100 * time.Millisecond

// Times of the model.
const (
	answerDelay   = Tick
	electionDelay = 12 * Tick
	// catchUp is how long a new learner takes for the snapshot and the log.
	catchUp = 4 * time.Second
)

// Config describes a cluster.
type Config struct {
	// Nodes by region, in zones a, b and c in turn; at most 500 in all.
	Nodes  map[string]int
	Shards int // per region
	Seed   uint64
	// Load is the commands/s of the names with which a shard began, half of them
	// acquires, evenly over their hashes; which node leads them and since when. nil: 0.
	Load func(shard uint32, now time.Duration, leader uint64, since time.Duration) float64
	// Shares are the parts of all names, and of their load, that begin with a prefix;
	// the prefixes must not nest. nil: nobody tells names apart.
	Shares map[string]float64
	// Fights are names that are asked for beside that; nil: there are none.
	Fights func(now time.Duration) []Fight
	// Plan replaces the planner; nil: planner.Make.
	Plan func(planner.Picture) planner.Plan
	// LostAnswers of 100 never arrive.
	LostAnswers int
}

// Fight is about one name: all Acquires per second have to queue for it.
type Fight struct {
	Name     string
	Acquires float64
}

// Cluster is a modelled cluster. Make it with New, then call Run and what people
// or fate do to it, in turn.
type Cluster struct {
	cfg     Config
	now     time.Duration
	random  uint64
	machine *placement.Machine
	nodes   map[uint64]*node
	// groups are all there ever were, by id; began is what the first ones owned then.
	groups []*group
	began  [][]shard.Selector
	driver *driver
	due    []event
	// unrest: somebody died, came or changed, or a group has no leader, so that
	// elections have to be looked at.
	unrest bool
	Result Result
	// Events are what the executor told, with their times.
	Events []string
}

type node struct {
	*placementv1.Node
	up      bool
	since   time.Duration
	process uint64
	// mute: its reports don't arrive.
	mute bool
	// slow: what comes to it never catches up.
	slow bool
}

// event is something that happens later.
type event struct {
	at time.Duration
	do func()
}

// New makes a cluster that has just been bootstrapped, each shard led by its
// preferred leader.
func New(cfg Config) (*Cluster, error) {
	var infos []placement.NodeInfo
	regions := make([]string, 0, len(cfg.Nodes))
	for region := range cfg.Nodes {
		regions = append(regions, region)
	}
	slices.Sort(regions)
	for _, region := range regions {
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
	if c.cfg.Plan == nil {
		c.cfg.Plan = planner.Make
	}
	for _, s := range m.Shards {
		g := &group{id: s.Id, term: 1, leader: placement.PreferredLeader(s), names: names{owns: placement.Selectors(s), parts: []part{{s.Id, 1}}}}
		for _, r := range s.Replicas {
			g.members = append(g.members, &member{replica: r.Id, node: r.Node, voter: true})
		}
		c.groups, c.began = append(c.groups, g), append(c.began, g.owns)
	}
	c.follow()
	c.Result.excess = c.excess()
	return c, nil
}

func info(region string, id int, zone string) placement.NodeInfo {
	return placement.NodeInfo{ID: uint64(id), Name: fmt.Sprintf("n%d", id), Address: fmt.Sprintf("n%d:7422", id), Region: region, Zone: zone}
}

// Map is the present map; nobody may change it.
func (c *Cluster) Map() *placementv1.Map { return c.machine.Map() }

// Now is the time since the cluster began.
func (c *Cluster) Now() time.Duration { return c.now }

// follow starts the nodes and groups that the map has and the model has not, and ends
// the groups that the map has no more.
func (c *Cluster) follow() {
	for id := uint32(len(c.groups)); id < c.Map().NextShardId; id++ {
		g := &group{id: id, term: 1, vacant: c.now}
		if s := placement.ShardByID(c.Map(), id); s != nil {
			g.members = []*member{{replica: s.BootstrapReplica, node: placement.ReplicaByID(s, s.BootstrapReplica).Node, voter: true}}
		}
		c.groups, c.unrest = append(c.groups, g), true
	}
	for _, g := range c.groups[len(c.began):] {
		if placement.ShardByID(c.Map(), g.id) == nil {
			g.gone, g.leader, g.members = true, 0, nil
		}
	}
	for _, n := range c.Map().Nodes {
		if c.nodes[n.Id] == nil {
			c.nodes[n.Id] = &node{up: true, since: c.now, process: 1}
		}
		c.nodes[n.Id].Node = n
	}
}

// Apply applies a command as if somebody had proposed it, and returns why it was
// rejected, if it was.
func (c *Cluster) Apply(cmd placement.Command) error {
	res, err := c.machine.Apply(c.machine.Applied()+1, 1, placement.EncodeCommand(cmd))
	if err != nil {
		return err
	}
	c.follow()
	return res.Rejected
}

// Join adds a node.
func (c *Cluster) Join(region, zone string) error {
	n := info(region, int(c.Map().NextNodeId), zone)
	return c.Apply(placement.AddNode{Nonce: n.ID, Name: n.Name, Address: n.Address, Region: region, Zone: zone})
}

// Kill stops nodes at once; Start brings them back with what they had.
func (c *Cluster) Kill(ids ...uint64) {
	for _, id := range ids {
		c.nodes[id].up = false
	}
	c.unrest = true
}

// Start starts nodes that were killed.
func (c *Cluster) Start(ids ...uint64) {
	for _, id := range ids {
		if n := c.nodes[id]; !n.up {
			n.up, n.since, n.process = true, c.now, n.process+1
		}
	}
	c.unrest = true
}

// Slow makes nodes whose new replicas never catch up.
func (c *Cluster) Slow(ids ...uint64) {
	for _, id := range ids {
		c.nodes[id].slow = true
	}
}

// Run lets time pass.
func (c *Cluster) Run(d time.Duration) {
	for end := c.now + d; c.now < end; {
		c.now += Tick
		c.happen()
		c.elect()
		c.assign()
		c.passNames()
		second := c.now%time.Second == 0
		if second {
			c.count()
		}
		c.drive(second)
		if second {
			c.measure()
		}
	}
}

// later lets something happen after a delay.
func (c *Cluster) later(d time.Duration, do func()) {
	c.due = append(c.due, event{c.now + d, do})
}

func (c *Cluster) happen() {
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

// rand returns a number from 0 to below n (splitmix64).
func (c *Cluster) rand(n int) int {
	c.random += 0x9e3779b97f4a7c15
	z := c.random
	z = (z ^ z>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return int((z ^ z>>31) % uint64(n))
}
