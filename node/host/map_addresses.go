package host

import (
	"context"
	"time"

	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/await"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

const (
	reportTimeout = 2 * time.Second
	reportBackoff = time.Second
)

// addressReporter keeps this node's addresses and zone in the placement map up to date.
type addressReporter struct {
	proc     *process
	maps     *mapStore
	peers    *peerDirectory
	identity *identityChecker
	proposer *mapProposer
}

// run returns when the node stops.
func (r *addressReporter) run() {
	address, gateway, http := r.proc.address, r.proc.cfg.GatewayAddress, r.proc.cfg.HTTPAddress
	id, zone := r.proc.self(), r.proc.cfg.Zone
	q := &nodev1.UpdateNodeRequest{ClusterId: id.Cluster, Update: &placementv1.UpdateNodeCommand{
		Node: id.Node, Address: &address, GatewayAddress: &gateway, HttpAddress: &http, Zone: &zone,
	}}
	lastError, failures := "", 0
	for {
		m, changed := r.maps.watch()
		self := placement.NodeByID(m, id.Node)
		upToDate := self.GetAddress() == address && self.GetGatewayAddress() == gateway &&
			self.GetHttpAddress() == http && self.GetZone() == zone
		if self == nil || upToDate {
			if !await.Receive(r.proc.ctx, changed) {
				return
			}
			continue
		}
		if err := r.identity.checkClone(self.Address, backgroundCloneCheckTimeout); err != nil {
			r.proc.fatal(err)
			return
		}
		log := r.proc.log.With("address", address, "gateway", gateway, "http", http, "zone", zone)
		if err := r.report(q); err == nil {
			lastError, failures = "", 0
			log.Info("updated this node's addresses and zone in the placement map")
		} else {
			failures++
			if failures >= quietFailures && err.Error() != lastError && r.proc.ctx.Err() == nil {
				lastError = err.Error()
				log.Warn("failed to update this node's addresses and zone in the placement map; retrying",
					"error", status.Convert(err).Message())
			}
		}
		if !await.Sleep(r.proc.ctx, reportBackoff) {
			return
		}
	}
}

func (r *addressReporter) report(q *nodev1.UpdateNodeRequest) error {
	ctx, cancel := context.WithTimeout(r.proc.ctx, reportTimeout)
	defer cancel()
	_, err := callMetaLeader(ctx, r.peers, nodev1.PeerService_UpdateNode_FullMethodName, q,
		r.proposer.updateNode)
	return err
}
