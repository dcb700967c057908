package host

import (
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/peerservice"
)

// vitals implements nodestatus.Vitals.
type vitals struct{ n *Node }

func (v vitals) AddStatus(s *placementv1.NodeStatus) {
	s.Memory = v.n.memoryStatus()
	if v.n.member.Load() != nil {
		s.Links, s.Strangers, s.Slowness = v.n.beacons.links(), v.n.strangers(), v.n.performance.Load().slowness
	}
}

func (v vitals) Delay() time.Duration { return v.n.performance.Load().reading.Typical.Total() }

// peerServer adds ReportMemory to the peer service.
type peerServer struct {
	*peerservice.Service
	n *Node
}
