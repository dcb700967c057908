package host

import (
	"context"
	"time"

	"github.com/mortise-lock/mortise/placement"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	reportTimeout = 2 * time.Second
	reportBackoff = time.Second
)

// addressReporter keeps this node's addresses in the placement map up to date.
type addressReporter struct {
	proc     *process
	maps     *mapStore
	peers    *peerDirectory
	leaders  *leaderTable
	identity *identityChecker
	member   *member
}

func (r *addressReporter) run() {
	q := &nodev1.ReportRequest{ClusterId: r.member.clusterID, Node: uint64(r.member.node), Address: r.proc.address,
		GatewayAddress: r.proc.cfg.GatewayAddress, HttpAddress: r.proc.cfg.HTTPAddress}
	lastError := ""
	for {
		m, changed := r.maps.watch()
		self := placement.NodeByID(m, uint64(r.member.node))
		if self == nil || (self.Address == q.Address && self.GatewayAddress == q.GatewayAddress &&
			self.HttpAddress == q.HttpAddress) {
			if !receive(r.proc.ctx, changed) {
				return
			}
			continue
		}
		if err := r.identity.checkClone(self.Address, backgroundCloneProbeTimeout); err != nil {
			r.proc.fatal(err)
			return
		}
		log := r.proc.log.With("address", q.Address, "gateway", q.GatewayAddress, "http", q.HttpAddress)
		if err := r.report(m, q); err == nil {
			lastError = ""
			log.Info("updated this node's addresses in the placement map")
		} else if text := status.Convert(err).Message(); text != lastError && r.proc.ctx.Err() == nil {
			lastError = text // log each error once: failures are expected until the meta shard has a leader
			log.Warn("failed to update this node's addresses in the placement map; retrying", "error", text)
		}
		if !receive(r.proc.ctx, time.After(reportBackoff)) {
			return
		}
	}
}

// report sends q to the meta shard's leader. If the leader is unknown, it tries every node.
func (r *addressReporter) report(m *placementv1.Map, q *nodev1.ReportRequest) error {
	ctx, cancel := context.WithTimeout(r.proc.ctx, reportTimeout)
	defer cancel()
	_, err := r.member.proposer.updateAddresses(ctx, q)
	if status.Code(err) != codes.FailedPrecondition {
		return err
	}
	candidates := m.Nodes
	if leader := placement.NodeByID(m, uint64(r.leaders.get(0).Leader)); leader != nil {
		candidates = []*placementv1.Node{leader}
	}
	for _, p := range candidates {
		if _, err = nodev1.NewPeerServiceClient(r.peers.conn(p)).Report(ctx, q); err == nil {
			break
		}
	}
	return err
}
