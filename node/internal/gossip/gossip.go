// Package gossip discovers nodes and their addresses, locations and cluster IDs, using hashicorp/memberlist.
// It works before a cluster is initialized. Its view is eventually consistent and may be wrong, so safety
// never depends on it: it moves no replica and ends no session.
package gossip

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/mortise-lock/mortise/proto/clusterkey"
	"github.com/mortise-lock/mortise/proto/connlimit"
)

// Member is the metadata that a node advertises. Its JSON encoding must fit in memberlist.MetaMaxSize (512
// bytes).
type Member struct {
	Name string `json:"-"`
	// Address is the host:port of the internal listener. GatewayAddress and HTTPAddress belong to the
	// embedded gateway, if any.
	Address        string `json:"a"`
	GatewayAddress string `json:"g,omitempty"`
	HTTPAddress    string `json:"h,omitempty"`
	Region         string `json:"r"`
	Zone           string `json:"z,omitempty"`
	// ClusterID is empty and Node 0 until the node was bootstrapped.
	ClusterID     string `json:"c,omitempty"`
	Node          uint64 `json:"n,omitempty"`
	MapGeneration uint64 `json:"m,omitempty"`
	// Nonce identifies the data directory of a node that has no ID yet.
	Nonce uint64 `json:"j,omitempty"`
	// Gossip is the advertised gossip address (host:port).
	Gossip string `json:"-"`
}

// Config configures Start.
type Config struct {
	// Self.Name is unique in the cluster.
	Self Member
	// Listen is the host:port for UDP and TCP. Advertise is the address that other nodes use, and defaults to
	// Listen. Start resolves host names in both once.
	Listen, Advertise string
	// Join lists gossip addresses of other nodes. Addresses without a live member are retried indefinitely,
	// as are members declared dead, so that partitions heal.
	Join []string
	// Keys encrypt all gossip traffic; nil disables encryption.
	Keys   *clusterkey.Ring
	Logger *slog.Logger
	// Limiter, if set, limits incoming TCP connections.
	Limiter *connlimit.Limiter

	transport memberlist.Transport // replaces UDP and TCP in tests
}

// Gossip is this node's membership in the gossip pool. It is safe for concurrent use.
type Gossip struct {
	log    *slog.Logger
	list   *memberlist.Memberlist
	cancel context.CancelFunc
	done   chan struct{} // closed when keepJoined and watchNames have returned

	mu   sync.Mutex
	self Member
	// members is maintained from events, because memberlist concurrently mutates the nodes that its own
	// Members method returns.
	members map[string]Member
	// dead maps the names of members declared dead to their gossip addresses.
	dead map[string]string
	// suspects holds the name conflicts reported since the last checkNames; conflicts holds the confirmed
	// ones.
	suspects, conflicts map[string]NameConflict
}

// updateTimeout bounds how long SetSelf waits for its broadcast.
const updateTimeout = 100 * time.Millisecond

const (
	// joinInterval is the time between join attempts while this node is the only member.
	joinInterval = time.Second
	// rejoinInterval is the time between attempts to reach missing members. Memberlist stops contacting dead
	// nodes after 30 s, so a longer partition would otherwise never heal.
	rejoinInterval = 10 * time.Second
	// maxDead bounds Gossip.dead.
	maxDead = 256
	// closeTimeout bounds how long Close waits for a join attempt.
	closeTimeout = 200 * time.Millisecond
)

// Start opens the gossip listener and joins the other nodes in the background.
func Start(cfg Config) (*Gossip, error) {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	g := &Gossip{log: cfg.Logger, self: cfg.Self, members: map[string]Member{}, dead: map[string]string{},
		suspects: map[string]NameConflict{}, conflicts: map[string]NameConflict{}, done: make(chan struct{})}
	const maxMeta = memberlist.MetaMaxSize - 100 // the cluster ID and node ID are added later
	if g.NodeMeta(memberlist.MetaMaxSize) == nil || cfg.Self.ClusterID == "" && g.NodeMeta(maxMeta) == nil {
		return nil, fmt.Errorf("gossip: the metadata of node %s exceeds %d bytes; use shorter names and addresses",
			cfg.Self.Name, maxMeta)
	}
	bind, advertise, err := resolveAddresses(cfg)
	if err != nil {
		return nil, err
	}
	mc := memberlist.DefaultLANConfig()
	if bind.IP.IsLoopback() {
		mc = memberlist.DefaultLocalConfig()
	}
	mc.Name, mc.BindAddr, mc.BindPort, mc.AdvertisePort = cfg.Self.Name, bind.IP.String(), bind.Port, bind.Port
	if advertise != nil {
		mc.AdvertiseAddr, mc.AdvertisePort = advertise.IP.String(), advertise.Port
	}
	mc.Keyring = newKeyring(cfg.Keys)
	mc.Delegate, mc.Events, mc.Conflict = g, g, g
	mc.LogOutput = &logWriter{log: cfg.Logger, sampled: connlimit.SampleLog(cfg.Logger)}
	mc.Transport = cfg.transport
	// Let a node that restarts with a new address reclaim its name.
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
	g.cancel = cancel
	join := slices.DeleteFunc(slices.Clone(cfg.Join), func(a string) bool {
		return a == cfg.Listen || a == cfg.Advertise
	})
	go func() {
		defer close(g.done)
		var both sync.WaitGroup
		both.Go(func() { g.keepJoined(ctx, join) })
		both.Go(func() { g.watchNames(ctx) }) // concurrently, since a join can block for long
		both.Wait()
	}()
	return g, nil
}

// keepJoined periodically joins missing nodes, to recover from partitions and from a restart of all nodes.
func (g *Gossip) keepJoined(ctx context.Context, join []string) {
	warned := false
	for last := (time.Time{}); ; {
		alone := g.list.NumMembers() < 2
		if missing := g.missing(join); len(missing) > 0 && (alone || time.Since(last) >= rejoinInterval) {
			last = time.Now()
			reached := false
			for _, a := range missing {
				// Each join can block for a connect timeout, so check for cancellation in between.
				if ctx.Err() != nil {
					return
				}
				if _, err := g.list.Join([]string{a}); err == nil {
					reached = true
				}
			}
			if alone && !reached && !warned {
				warned = true
				g.log.Info("no gossip peer reachable yet; retrying", "join", strings.Join(missing, " "))
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(joinInterval):
		}
	}
}

// missing returns the seed addresses and the addresses of dead members, except those at which a member is alive.
func (g *Gossip) missing(join []string) []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	alive := map[string]bool{}
	for _, m := range g.members {
		alive[m.Gossip] = true
	}
	var out []string
	for _, a := range append(slices.Sorted(maps.Values(g.dead)), join...) {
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

// Members returns the nodes considered alive, including this one, sorted by name.
func (g *Gossip) Members() []Member {
	g.mu.Lock()
	all := slices.Collect(maps.Values(g.members))
	g.mu.Unlock()
	slices.SortFunc(all, func(a, b Member) int { return strings.Compare(a.Name, b.Name) })
	return all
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
	return errors.Join(g.list.Leave(500*time.Millisecond), g.list.Shutdown())
}

// NodeMeta implements memberlist.Delegate.
func (g *Gossip) NodeMeta(limit int) []byte {
	g.mu.Lock()
	defer g.mu.Unlock()
	b, err := json.Marshal(g.self)
	if err != nil || len(b) > limit {
		return nil
	}
	return b
}

// NotifyMsg implements memberlist.Delegate. User messages are not used.
func (g *Gossip) NotifyMsg([]byte) {}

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
	if n.State == memberlist.StateDead && len(g.dead) < maxDead {
		g.dead[n.Name] = n.Address()
	}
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
	delete(g.dead, n.Name)
	g.mu.Unlock()
}

// logWriter adapts memberlist's log to slog, lowering each message's level.
type logWriter struct {
	log, sampled *slog.Logger

	mu           sync.Mutex
	lastMismatch time.Time // when a key mismatch was last logged
}

// keyMismatchLogInterval rate-limits logKeyMismatch.
const keyMismatchLogInterval = time.Minute

// logKeyMismatch explains a decryption failure, whose only other symptom is that the nodes do not discover
// each other.
func (w *logWriter) logKeyMismatch(line string) {
	w.mu.Lock()
	due := time.Since(w.lastMismatch) > keyMismatchLogInterval
	if due {
		w.lastMismatch = time.Now()
	}
	w.mu.Unlock()
	if due {
		_, from, _ := strings.Cut(line, "from=")
		w.log.Error("cannot decrypt gossip from a node with a different cluster key: give all nodes and "+
			"gateways the same cluster_key_file", "from", from)
	}
}

func (w *logWriter) Write(p []byte) (int, error) {
	line := strings.TrimSpace(string(p))
	if i := strings.Index(line, "["); i >= 0 {
		line = line[i:] // strip memberlist's timestamp
	}
	if l := strings.ToLower(line); strings.Contains(l, "decrypt") ||
		strings.Contains(l, "encryption is configured but remote state is not encrypted") {
		w.logKeyMismatch(line)
	}
	level := slog.LevelDebug
	switch {
	case strings.HasPrefix(line, "[ERR]"):
		level = slog.LevelWarn
	case strings.HasPrefix(line, "[WARN]"):
		level = slog.LevelInfo
	}
	w.sampled.Log(context.Background(), level, line, "from", "memberlist")
	return len(p), nil
}
