// Package gossip discovers nodes and their addresses, locations and cluster IDs, using hashicorp/memberlist.
// It works before a cluster is initialized. The view that gossip gives of the cluster is eventually consistent and may
// be wrong, so safety never depends on that view. In particular, no replica is moved and no session is ended because of
// gossip.
package gossip

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
)

// Member is the metadata that a node advertises. Its encoding must fit in memberlist.MetaMaxSize (512 bytes), which
// suffices for the longest host name, region and zone.
type Member struct {
	Name string `json:"-"`
	// Address is the host:port of the internal listener. GatewayAddress and HTTPAddress belong to the
	// embedded gateway, if any. They are not advertised if they do not fit; the node itself writes them to the map.
	Address        string `json:"a"`
	GatewayAddress string `json:"g,omitempty"`
	HTTPAddress    string `json:"h,omitempty"`
	Region         string `json:"r"`
	Zone           string `json:"z,omitempty"`
	// ClusterID is empty and Node 0 until the node was bootstrapped.
	ClusterID     string `json:"c,omitempty"`
	Node          uint64 `json:"n,omitempty"`
	MapGeneration uint64 `json:"m,omitempty"`
	// MapSegment is the ID of the last segment in the map's lineage.
	MapSegment uint64 `json:"s,omitempty"`
	// Nonce identifies the data directory of a node that has no ID yet.
	Nonce uint64 `json:"j,omitempty"`
	// RegionIsDefault is true for a node that has no ID yet, and no configured region.
	RegionIsDefault bool `json:"d,omitempty"`
	// Gossip is the advertised gossip address (host:port).
	Gossip string `json:"-"`
}

// encode returns nil if m exceeds the limit even without the addresses of its gateway.
func (m Member) encode(limit int) []byte {
	b, err := json.Marshal(m)
	if len(b) > limit {
		m.GatewayAddress, m.HTTPAddress = "", ""
		b, err = json.Marshal(m)
	}
	if err != nil || len(b) > limit {
		return nil
	}
	return b
}

// fits reports whether m can still be encoded when the node belongs to a cluster with a long history.
func (m Member) fits() bool {
	m.ClusterID, m.Nonce, m.RegionIsDefault = strings.Repeat("0", 32), 0, false
	m.Node, m.MapGeneration, m.MapSegment = 1e8, 1e15, math.MaxUint64
	return m.encode(memberlist.MetaMaxSize) != nil
}

// Config configures Start.
type Config struct {
	// Self.Name is unique in the cluster.
	Self Member
	// Listen is the host:port for UDP and TCP. Advertise is the address that other nodes use, and defaults to
	// Listen. Start resolves host names in both once.
	Listen, Advertise string
	// Join lists gossip addresses of other nodes. Addresses without a live member are retried indefinitely.
	Join []string
	// Locate, if set, returns the gossip addresses of the cluster's nodes that are not among the members. They are
	// joined periodically, so that a partition heals without the nodes of Join.
	Locate func(ctx context.Context, members []Member) []string
	// Keys encrypt all gossip traffic; nil disables encryption.
	Keys   *clusterkey.Ring
	Logger *slog.Logger
	// Limiter, if set, limits incoming TCP connections.
	Limiter *connlimit.Limiter
	// OnMessage, if set, receives the data of other nodes' Send calls. It must not block or retain the data.
	OnMessage func([]byte)
	// OnSighting, if set, receives each announcement of a node. That includes outdated ones, and those from a new
	// address that Members does not list yet. It must not block.
	OnSighting func(Member)

	transport memberlist.Transport // replaces UDP and TCP in tests
}

// Gossip is this node's membership in the gossip pool. It is safe for concurrent use.
type Gossip struct {
	log        *slog.Logger
	list       *memberlist.Memberlist
	cancel     context.CancelFunc
	done       chan struct{} // closed when the background goroutines have returned
	seedsTried chan struct{}
	// leaveTimeout covers at least one round of gossip, after which the peers pass the announcement on.
	leaveTimeout time.Duration

	onMessage  func([]byte)
	onSighting func(Member)

	mu   sync.Mutex
	self Member
	// members is maintained from events, because memberlist concurrently mutates the nodes that its own
	// Members method returns.
	members map[string]Member
	// suspects holds the name conflicts reported since the last checkNames; conflicts holds the confirmed
	// ones.
	suspects, conflicts map[string]NameConflict
	// moves holds the reported conflicts that turned out to be changes of address, by name.
	moves map[string]move
	// strangers is keyed by gossip address.
	strangers map[string]stranger
}

// updateTimeout bounds how long SetSelf waits for its broadcast.
const updateTimeout = 100 * time.Millisecond

const (
	// joinInterval is the time between join attempts while this node is the only member.
	joinInterval = time.Second
	// rejoinInterval is the time between attempts to reach missing seeds.
	rejoinInterval = 10 * time.Second
	// locateInterval is the time between calls of Config.Locate. Memberlist stops contacting dead nodes after 30 s, so
	// a longer partition would otherwise never heal.
	locateInterval = 3 * time.Second
	// closeTimeout bounds how long Close waits for a join attempt.
	closeTimeout = 200 * time.Millisecond
)

// Start opens the gossip listener and joins the other nodes in the background.
func Start(cfg Config) (*Gossip, error) {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	g := &Gossip{log: cfg.Logger, self: cfg.Self, members: map[string]Member{}, moves: map[string]move{},
		suspects: map[string]NameConflict{}, conflicts: map[string]NameConflict{}, done: make(chan struct{})}
	g.strangers, g.onMessage, g.onSighting = map[string]stranger{}, cfg.OnMessage, cfg.OnSighting
	if !cfg.Self.fits() {
		return nil, fmt.Errorf("gossip: the metadata of node %s exceeds %d bytes; use a shorter address or zone",
			cfg.Self.Name, memberlist.MetaMaxSize)
	}
	bind, advertise, err := resolveAddresses(cfg)
	if err != nil {
		return nil, err
	}
	mc := timing(bind.IP.IsLoopback())
	g.leaveTimeout = 2 * mc.GossipInterval
	mc.Name, mc.BindAddr, mc.BindPort, mc.AdvertisePort = cfg.Self.Name, bind.IP.String(), bind.Port, bind.Port
	if advertise != nil {
		mc.AdvertiseAddr, mc.AdvertisePort = advertise.IP.String(), advertise.Port
	}
	mc.Keyring = newKeyring(cfg.Keys)
	mc.Delegate, mc.Events, mc.Conflict, mc.Alive = g, g, g, g
	mc.LogOutput = logWriter{connlimit.SampleLog(cfg.Logger), g.onKeyMismatch}
	mc.Transport = cfg.transport
	mc.EnableCompression = false // it would allocate and clear a table of 64 KiB for each packet
	// Let a node that restarts with a new address keep its name.
	mc.DeadNodeReclaimTime = 5 * time.Second
	if cfg.Limiter != nil {
		err = listenLimited(mc, cfg.Limiter)
	}
	if err == nil {
		g.list, err = memberlist.Create(mc)
	}
	if err != nil {
		return nil, fmt.Errorf("gossip: listen on %s: %w", cfg.Listen, err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	g.cancel, g.seedsTried = cancel, make(chan struct{})
	join := slices.DeleteFunc(slices.Clone(cfg.Join), func(a string) bool {
		return a == cfg.Listen || a == cfg.Advertise
	})
	go func() {
		defer close(g.done)
		var all sync.WaitGroup
		all.Go(func() { g.keepJoined(ctx, join) })
		all.Go(func() { g.rejoin(ctx, cfg.Locate) })
		all.Go(func() { await.Every(ctx, nameCheckInterval, g.checkNames) }) // a join can block for long
		all.Wait()
	}()
	return g, nil
}

// keepJoined periodically joins the seeds that are missing.
func (g *Gossip) keepJoined(ctx context.Context, join []string) {
	warned, tried := false, sync.OnceFunc(func() { close(g.seedsTried) })
	for last := (time.Time{}); ctx.Err() == nil; await.Receive(ctx, await.Next(joinInterval)) {
		alone := g.list.NumMembers() < 2
		if missing := g.missing(join); len(missing) > 0 && (alone || time.Since(last) >= rejoinInterval) {
			last = time.Now()
			reached := g.joinAll(missing)
			if alone && !reached && !warned {
				warned = true
				g.log.Info("no gossip peer reachable yet; retrying", "join", strings.Join(missing, " "))
			}
		}
		tried()
	}
}

// joinAll reports whether any address could be joined. It tries them in parallel, because a silent one blocks its join
// for the connect timeout.
func (g *Gossip) joinAll(addresses []string) bool {
	var reached atomic.Bool
	var joins sync.WaitGroup
	for _, a := range addresses {
		joins.Go(func() {
			if _, err := g.list.Join([]string{a}); err == nil {
				reached.Store(true)
			}
		})
	}
	joins.Wait()
	return reached.Load()
}

// SeedsTried returns a channel that is closed after the first attempt to join each address of Config.Join.
func (g *Gossip) SeedsTried() <-chan struct{} { return g.seedsTried }

// rejoin periodically joins the nodes that locate finds. Unreachable seeds must not delay it.
func (g *Gossip) rejoin(ctx context.Context, locate func(context.Context, []Member) []string) {
	for locate != nil && await.Receive(ctx, await.Next(locateInterval)) {
		// One join brings the members that its node knows. The choice is random, so that no address blocks the others.
		if missing := locate(ctx, g.accepted()); len(missing) > 0 {
			_, _ = g.list.Join([]string{missing[rand.IntN(len(missing))]}) // a failure is retried
		}
	}
}

// missing returns the seed addresses at which no member is alive.
func (g *Gossip) missing(join []string) []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	alive := map[string]bool{}
	for _, m := range g.members {
		alive[m.Gossip] = true
	}
	var out []string
	for _, a := range join {
		if !alive[a] && !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	return out
}

// SetSelf updates this node's metadata and broadcasts it. Changes to Name are ignored.
func (g *Gossip) SetSelf(change func(*Member)) {
	g.mu.Lock()
	before := g.self
	change(&g.self)
	g.self.Name = before.Name
	same := g.self == before
	g.mu.Unlock()
	if !same {
		// Without a timeout this could block forever if all peers are gone. The update still spreads after a
		// timeout.
		_ = g.list.UpdateNode(updateTimeout)
	}
}

// Members returns the nodes considered alive, including this one, sorted by name. A node that has moved has its new
// addresses.
func (g *Gossip) Members() []Member {
	g.mu.Lock()
	all := maps.Clone(g.members)
	for name, m := range g.moves {
		all[name] = m.Other
	}
	g.mu.Unlock()
	return slices.SortedFunc(maps.Values(all), func(a, b Member) int { return strings.Compare(a.Name, b.Name) })
}

// accepted returns the nodes that memberlist considers alive, in no order.
func (g *Gossip) accepted() []Member {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Collect(maps.Values(g.members))
}

// Addr returns this node's advertised gossip address.
func (g *Gossip) Addr() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.members[g.self.Name].Gossip
}

// Close broadcasts that this node is leaving and stops gossiping.
func (g *Gossip) Close() error {
	g.cancel()
	select {
	case <-g.done:
	case <-time.After(closeTimeout):
		// The pending join attempt is harmless and ends with its connect timeout.
	}
	// The broadcast times out if the peers are leaving too. A peer that misses it finds out by its probes.
	_ = g.list.Leave(g.leaveTimeout)
	return g.list.Shutdown()
}

// NodeMeta implements memberlist.Delegate.
func (g *Gossip) NodeMeta(limit int) []byte {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.self.encode(limit)
}

// Send sends one encrypted datagram to a gossip address (IP:port), whether or not a member is alive there. It may be
// lost.
func (g *Gossip) Send(address string, data []byte) {
	_ = g.list.SendToAddress(memberlist.Address{Addr: address}, data) // an error is one more way to lose it
}

// NotifyMsg implements memberlist.Delegate.
func (g *Gossip) NotifyMsg(data []byte) {
	if g.onMessage != nil {
		g.onMessage(data)
	}
}

// GetBroadcasts implements memberlist.Delegate. User broadcasts are not used.
func (g *Gossip) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState implements memberlist.Delegate; all state is in NodeMeta.
func (g *Gossip) LocalState(bool) []byte { return nil }

// MergeRemoteState implements memberlist.Delegate.
func (g *Gossip) MergeRemoteState([]byte, bool) {}

// NotifyJoin implements memberlist.EventDelegate.
func (g *Gossip) NotifyJoin(n *memberlist.Node) {
	g.updateMember(n)
	g.log.Info("node joined", "name", n.Name, "gossip", n.Address())
}

// NotifyLeave implements memberlist.EventDelegate.
func (g *Gossip) NotifyLeave(n *memberlist.Node) {
	g.mu.Lock()
	delete(g.members, n.Name)
	g.mu.Unlock()
	g.log.Info("node left or was declared dead", "name", n.Name, "gossip", n.Address())
}

// NotifyUpdate implements memberlist.EventDelegate.
func (g *Gossip) NotifyUpdate(n *memberlist.Node) { g.updateMember(n) }

// updateMember records a node's metadata. It runs under memberlist's lock.
func (g *Gossip) updateMember(n *memberlist.Node) {
	m := Member{}
	if json.Unmarshal(n.Meta, &m) != nil {
		return // not a Mortise node
	}
	m.Name, m.Gossip = n.Name, n.Address()
	g.mu.Lock()
	g.members[n.Name] = m
	delete(g.strangers, n.Addr.String()) // its key may just have been corrected
	g.mu.Unlock()
}
