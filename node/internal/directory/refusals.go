package directory

import (
	"cmp"
	"context"
	"maps"
	"net"
	"strings"
	"sync"
	"time"
	"unicode"

	"google.golang.org/protobuf/proto"

	"github.com/mortise-lock/mortise/internal/network/relay"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/storage"
)

const (
	// refusalRetention covers several attempts of a server that keeps trying.
	refusalRetention = 10 * time.Second
	// exitRetention exceeds the five minutes for which Kubernetes delays the restart of a server that has exited.
	exitRetention = 6 * time.Minute
	maxRefusals   = 32
	// reportExitTimeout bounds how long a failing node spends telling its peers why, in at most MaxExitReason bytes.
	reportExitTimeout = time.Second
	MaxExitReason     = 2 << 10
)

// Refusals remembers the servers that have recently failed to join. Only diagnosis uses it. It is safe for concurrent
// use.
type Refusals struct {
	mu     sync.Mutex
	latest map[refusedServer]refusal
}

type refusedServer struct{ name, address string }

type refusal struct {
	*placementv1.Refusal
	at time.Time
}

// printable truncates a text of another server, and replaces the characters that could control a terminal.
func printable(s string) string {
	return strings.Map(func(c rune) rune {
		if unicode.IsPrint(c) {
			return c
		}
		return ' '
	}, strings.Clone(s[:min(len(s), MaxExitReason)]))
}

// Record stores a sanitized copy of x, unless the table is full.
func (r *Refusals) Record(x *placementv1.Refusal) {
	x = &placementv1.Refusal{ // without unknown fields, which can have any size
		Name: printable(x.Name), Address: printable(x.Address), Reason: printable(x.Reason),
		Gateway: x.Gateway, Exited: x.Exited,
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.latest == nil {
		r.latest = map[refusedServer]refusal{}
	}
	r.expire()
	key, limit := refusedServer{x.Name, x.Address}, maxRefusals
	if x.Name == "" {
		limit /= 2 // anyone can fail a handshake, and must not displace the reports of authenticated servers
	}
	if _, known := r.latest[key]; known || len(r.latest) < limit {
		r.latest[key] = refusal{x, time.Now()}
	}
}

// RecordHandshake records a server that cannot report its refusal, because it cannot connect.
func (r *Refusals) RecordHandshake(from net.Addr, reason string) {
	host, _, _ := net.SplitHostPort(from.String())
	r.Record(&placementv1.Refusal{Address: host, Reason: reason})
}

// Resolve forgets the refusals of a node that now runs as a member. A refusal of its name during its uptime is that of
// a second process, and stays.
func (r *Refusals) Resolve(n *placementv1.Node, uptime time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.latest, func(_ refusedServer, x refusal) bool {
		return x.Address == n.Address || x.Name == n.Name && uptime < time.Since(x.at)
	})
}

// expire requires mu.
func (r *Refusals) expire() {
	maps.DeleteFunc(r.latest, func(_ refusedServer, x refusal) bool {
		age := time.Since(x.at)
		return age > exitRetention || !x.Exited && age > refusalRetention
	})
}

// List returns copies of the refusals, with their age.
func (r *Refusals) List() (all []*placementv1.Refusal) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expire()
	for _, x := range r.latest {
		c := proto.CloneOf(x.Refusal)
		c.AgeMs = uint64(time.Since(x.at).Milliseconds())
		all = append(all, c)
	}
	return all
}

// ReportRefusal tells a member why this node cannot join, and whether it exits for that reason.
func (d *Directory) ReportRefusal(reason string, exits bool) {
	cfg := &d.Proc.Config
	own := cmp.Or(d.Proc.Address, cfg.Advertise, cfg.Listen)
	var addresses []string
	if d.Gossip != nil {
		for _, g := range d.Gossip.Members() {
			if g.ClusterID != "" && g.Address != own {
				addresses = append(addresses, g.Address)
			}
		}
	}
	stored := new(placementv1.Map)
	_ = d.Storage.Get(storage.MetaMap, stored) // not validated, because its cluster version may be the reason
	for _, p := range stored.Nodes {
		if p.Address != own {
			addresses = append(addresses, p.Address)
		}
	}
	relay.ReportRefusal(d.Proc.Ctx, poolConfig(d.Proc).NodeOptions, addresses,
		&placementv1.Refusal{Name: cfg.Name, Address: own, Reason: reason, Exited: exits})
}

// Refuse reports an error for which the node exits instead of joining, and returns it.
func (d *Directory) Refuse(err error) error {
	d.ReportRefusal(err.Error(), true)
	return err
}

// ReportExit tells the other nodes of m why this one exits, so that diagnosis can name the cause.
func (d *Directory) ReportExit(m *placementv1.Map, cause error) {
	conns := NewPool(d.Proc)
	defer conns.Close()
	ctx, cancel := context.WithTimeout(rpc.WithMap(context.Background(), m), reportExitTimeout)
	defer cancel()
	text := cause.Error()
	id, _ := d.Storage.Log.Identity()
	q := &nodev1.ReportExitRequest{ClusterId: id.ClusterID, Node: id.NodeID, RunId: d.Proc.ID,
		Reason: strings.ToValidUTF8(text[:min(len(text), MaxExitReason)], "?")}
	var wg sync.WaitGroup
	for _, p := range m.GetNodes() {
		if p.Id != q.Node {
			wg.Go(func() { _, _ = nodev1.NewPeerServiceClient(conns.Conn(d.AddressOf(p))).ReportExit(ctx, q) })
		}
	}
	wg.Wait()
}
