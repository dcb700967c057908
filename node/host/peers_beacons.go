package host

import (
	"math/bits"
	"slices"
	"sync"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/protobuf/proto"
)

const (
	beaconInterval = time.Second
	// clockSamples is the number of beacons whose largest clock offset counts. Delays only lower an offset.
	clockSamples = 4
	// beaconHistory is the number of bits in beaconPeer.missed.
	beaconHistory = 32
	// maxBeaconBytes keeps a beacon within one packet.
	maxBeaconBytes = 1000
	// maxReportAge is how long the content of a beacon counts. It allows for lost beacons and for local pauses.
	maxReportAge = 10 * time.Second
)

// beacons exchanges one datagram a second with every node, through the gossip port. A TCP connection needs both
// directions of a link, so only datagrams show which one has failed, and whether a node that accepts no connection is
// running. They also carry the delays that nodes compare, and the map generation. It is safe for concurrent use.
type beacons struct {
	n   *Node
	seq uint64 // owned by send

	mu    sync.Mutex
	peers map[uint64]*beaconPeer // the nodes of the map
}

type beaconPeer struct {
	// address is the last known gossip address. Gossip forgets it when the node seems dead.
	address string
	heard   time.Time // the last beacon, or when the node was added
	last    *placementv1.Beacon
	// missed has one bit for each recent beacon that was lost; the lowest is the newest.
	missed  uint32
	offsets []int64
}

// gaps returns the number of runs of lost beacons.
func (p *beaconPeer) gaps() uint32 { return uint32(bits.OnesCount32(p.missed &^ (p.missed << 1))) }

// send sends a round of beacons. The node must belong to a cluster.
func (b *beacons) send() {
	n := b.n
	mb, addresses, links := n.member.Load(), b.updatePeers(), b.links()
	b.seq++
	perf := n.performance.Load()
	beacon := &placementv1.Beacon{
		ClusterId: mb.ClusterID, Node: uint64(mb.Node), Seq: b.seq, GossipAddress: n.peers.Gossip.Addr(),
		Slowness: perf.slowness, DelayUs: uint64(perf.reading.High.Microseconds()), Cores: perf.cores,
		MapGeneration: n.maps.Get().Generation,
	}
	for _, c := range n.proc.Config.Certificates() {
		c.Key = ""
		if proto.Size(beacon)+proto.Size(c) < maxBeaconBytes/2 {
			beacon.Certificates = append(beacon.Certificates, c)
		}
	}
	for _, l := range links {
		beacon.UnixMs = n.proc.Config.Wall().UnixMilli()
		beacon.Link = &placementv1.Link{Failure: l.Failure, SilentMs: l.SilentMs, GossipSilentMs: l.GossipSilentMs}
		if data, err := proto.Marshal(beacon); err == nil && addresses[l.Node] != "" {
			n.peers.Gossip.Send(addresses[l.Node], data)
		}
	}
}

// updatePeers follows the map and gossip, and returns the gossip address of each node.
func (b *beacons) updatePeers() map[uint64]string {
	m, members := b.n.maps.Get(), b.n.peers.Gossip.Members()
	b.mu.Lock()
	defer b.mu.Unlock()
	peers, addresses := map[uint64]*beaconPeer{}, map[uint64]string{}
	for _, n := range m.Nodes {
		peers[n.Id] = b.peers[n.Id]
		if peers[n.Id] == nil {
			peers[n.Id] = &beaconPeer{heard: time.Now()}
		}
	}
	for _, g := range members {
		if p := peers[g.Node]; p != nil && g.ClusterID == m.ClusterId {
			p.address = g.Gossip
		}
	}
	for id, p := range peers {
		addresses[id] = p.address
	}
	b.peers = peers
	return addresses
}

// receive records a beacon.
func (b *beacons) receive(data []byte) {
	beacon := new(placementv1.Beacon)
	if len(data) > maxBeaconBytes || proto.Unmarshal(data, beacon) != nil || beacon.ClusterId != b.n.clusterID() {
		return
	}
	if sender := placement.NodeByID(b.n.maps.Get(), beacon.Node); sender != nil {
		b.n.refusals.Resolve(sender, time.Duration(beacon.Seq-1)*beaconInterval)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	p := b.peers[beacon.Node]
	if p == nil {
		return
	}
	p.heard = time.Now()
	// Beacons that have queued up, as during a pause of this process, arrive in reverse order. The time of sending
	// tells them from those of a node that has restarted.
	if age := p.last.GetSeq() - beacon.Seq; age < beaconHistory && beacon.UnixMs <= p.last.GetUnixMs() {
		p.missed &^= 1 << age
		return
	}
	if p.last != nil && beacon.Seq > p.last.Seq {
		step := beacon.Seq - p.last.Seq
		p.missed = p.missed<<step | (1<<step-1)&^1
	}
	p.address, p.last = beacon.GossipAddress, beacon
	offset := beacon.UnixMs - b.n.proc.Config.Wall().UnixMilli()
	p.offsets = append(p.offsets[max(len(p.offsets)+1-clockSamples, 0):], offset)
}

// links returns this node's links, with the evidence of probes and of beacons.
func (b *beacons) links() []*placementv1.Link {
	links := b.n.peers.Conns.Links()
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, l := range links {
		l.ExitReason = b.n.witness.ExitReason(l.Node)
		p := b.peers[l.Node]
		if p == nil {
			continue
		}
		l.GossipSilentMs = uint64(time.Since(p.heard).Milliseconds())
		l.GossipGaps = p.gaps()
		if len(p.offsets) > 0 {
			l.ClockOffsetMs = new(slices.Max(p.offsets))
		}
		if l.Failure != placementv1.LinkFailure_LINK_FAILURE_UNSPECIFIED || p.last.GetSlowness() != nil {
			l.Beacon = p.last
		}
	}
	return links
}

// reports returns the recent reports of the given nodes.
func (b *beacons) reports(nodes []uint64) (reports []lifecycle.PeerReport) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, id := range nodes {
		if p := b.peers[id]; p != nil && p.last.GetDelayUs() > 0 && time.Since(p.heard) < maxReportAge {
			delay := time.Duration(p.last.DelayUs) * time.Microsecond
			reports = append(reports, lifecycle.PeerReport{Delay: delay, Cores: p.last.Cores})
		}
	}
	return reports
}

// mapGeneration returns the generation that a node has recently announced, or 0.
func (b *beacons) mapGeneration(node uint64) uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	if p := b.peers[node]; p != nil && time.Since(p.heard) < maxReportAge {
		return p.last.GetMapGeneration()
	}
	return 0
}

// strangers describes the nodes that gossip with this one, but are not of its cluster.
func (n *Node) strangers() (all []*placementv1.Stranger) {
	for _, g := range n.peers.Gossip.Strangers() {
		all = append(all, &placementv1.Stranger{Address: g.Gossip, Name: g.Name, ClusterId: g.ClusterID})
	}
	return all
}
