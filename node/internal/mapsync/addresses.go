package mapsync

import (
	"context"
	"time"

	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/await"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/startup"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/placement"
)

const (
	reportTimeout = 2 * time.Second
	reportBackoff = time.Second
)

// AddressReporter keeps this node's addresses and zone in the placement map up to date. Its report also readmits the
// node if it has become absent.
type AddressReporter struct {
	Proc     *process.Process
	Maps     *storage.Maps
	Peers    *directory.Directory
	Identity *startup.IdentityChecker
	Proposer *Proposer
	// BeforeReturn is called before each attempt of an absent node to return.
	BeforeReturn func()
}

// Run returns when the node stops.
func (r *AddressReporter) Run() {
	address, gateway, http := r.Proc.Address, r.Proc.Config.GatewayAddress, r.Proc.Config.HTTPAddress
	id, zone := r.Proc.Self(), r.Proc.Config.Zone
	q := &nodev1.UpdateNodeRequest{ClusterId: id.Cluster, Update: &placementv1.UpdateNodeCommand{
		Node: id.Node, Address: &address, GatewayAddress: &gateway, HttpAddress: &http, Zone: &zone,
	}}
	lastError, failures := "", 0
	for {
		m, changed := r.Maps.Watch()
		self, absent := placement.KnownNode(m, id.Node), placement.AbsentNode(m, id.Node) != nil
		upToDate := self.GetAddress() == address && self.GetGatewayAddress() == gateway &&
			self.GetHttpAddress() == http && self.GetZone() == zone
		if self == nil || upToDate && !absent {
			if !await.Receive(r.Proc.Ctx, changed) {
				return
			}
			continue
		}
		if err := r.Identity.CheckClone(self.Address, startup.BackgroundCloneCheckTimeout); err != nil {
			r.Proc.Fatal(err)
			return
		}
		if absent {
			r.BeforeReturn()
		}
		log := r.Proc.Log.With("address", address, "gateway", gateway, "http", http, "zone", zone, "returning", absent)
		if err := r.report(q); err == nil {
			lastError, failures = "", 0
			log.Info("updated this node's addresses and zone in the placement map")
		} else {
			failures++
			if absent && failures >= startup.QuietFailures {
				r.Peers.ReportRefusal(status.Convert(err).Message(), false)
			}
			if failures >= startup.QuietFailures && err.Error() != lastError && r.Proc.Ctx.Err() == nil {
				lastError = err.Error()
				log.Warn("failed to update this node's addresses and zone in the placement map; retrying",
					"error", status.Convert(err).Message())
			}
		}
		if !await.Sleep(r.Proc.Ctx, reportBackoff) {
			return
		}
	}
}

func (r *AddressReporter) report(q *nodev1.UpdateNodeRequest) error {
	ctx, cancel := context.WithTimeout(r.Proc.Ctx, reportTimeout)
	defer cancel()
	_, err := directory.CallMetaLeader(ctx, r.Peers, nodev1.PeerService_UpdateNode_FullMethodName, q,
		r.Proposer.UpdateNode)
	return err
}
