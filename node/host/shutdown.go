package host

import (
	"context"
	"errors"
	"time"

	"github.com/mortise-lock/mortise/node/lifecycle"
)

// disconnectTimeout bounds how long a failing node spends closing its connections.
const disconnectTimeout = 200 * time.Millisecond

// quarantine stops the node's votes and acknowledgements at once, and then marks its data directory, which can be slow.
// The caller must stop the node with the returned error.
func (n *Node) quarantine(cause error) error {
	n.proc.Failed.Store(true)
	return n.storage.Quarantine.Impose(cause)
}

// fatal reports an unrecoverable error. It closes the connections first: a process that is blocked in a system call on
// a stalled disk cannot exit, and its sockets would stay open.
func (n *Node) fatal(err error) {
	n.fatalOnce.Do(func() {
		n.proc.Log.Error("fatal error; stopping the node", "error", err)
		n.proc.Failed.Store(true)
		n.updateHealth()
		if mb := n.member.Load(); mb != nil {
			done, reported := make(chan struct{}), make(chan struct{})
			go func() {
				defer close(reported)
				n.peers.ReportExit(n.maps.Get(), err)
			}()
			go func() {
				defer close(done)
				n.gateways.Disconnect()
				n.server.Stop()
				mb.Transport.Close()
				n.peers.Conns.Close()
			}()
			select {
			case <-done:
			case <-time.After(disconnectTimeout):
			}
			<-reported
		}
		n.proc.Config.OnFatal(err)
	})
}

// AwaitDispensable returns when the cluster can do without this node (see stoprule.Check), or when ctx is done. The
// node keeps serving meanwhile. Call it at most once, and then Shutdown.
func (n *Node) AwaitDispensable(ctx context.Context) {
	if n.member.Load() != nil {
		n.stopWaiter.Wait(ctx)
	}
}

// Shutdown transfers all leaderships to other nodes and then stops the node. ctx and lifecycle.DrainTimeout bound only
// the transfers.
func (n *Node) Shutdown(ctx context.Context) error {
	n.proc.Draining.Store(true)
	n.updateHealth()
	n.proc.Log.Info("stopping: transferring leaderships")
	ctx, cancel := context.WithTimeout(ctx, lifecycle.DrainTimeout)
	defer cancel()
	began := time.Now()
	if mb := n.member.Load(); mb == nil || mb.Workers.AwaitDrained(ctx) {
		n.proc.Log.Info("leaderships transferred", "duration", time.Since(began).Round(time.Millisecond))
	} else {
		n.proc.Log.Warn("leadership transfers timed out; stopping anyway")
	}
	defer n.proc.Log.Info("node stopped")
	_ = n.crashes.End() // stop reports a failure of the log store
	return n.stop()
}

// Kill stops the node without transferring leaderships. Tests use it to approximate a crash.
func (n *Node) Kill() error {
	n.proc.Draining.Store(true)
	return n.stop()
}

// stop releases all resources, including those of a partially opened node.
func (n *Node) stop() (err error) {
	n.proc.Cancel()
	if n.server != nil {
		n.server.Stop()
	} else if n.lis != nil {
		n.lis.Close()
	}
	if mb := n.member.Load(); mb != nil && !n.proc.Failed.Load() {
		n.leases.Update(n.maps.Get(), mb.Workers, true)
	}
	for _, l := range n.member.Load().Loops() {
		l.Close()
	}
	if mb := n.member.Load(); mb != nil {
		mb.Transport.Close()
	}
	n.peers.Conns.Close()
	if n.peers.Gossip != nil {
		err = n.peers.Gossip.Close()
	}
	n.proc.Work.Wait()
	if n.storage.Log != nil {
		_ = n.witness.Save() // Close reports a failure of the store
		err = errors.Join(err, n.storage.Log.Close())
	}
	return err
}
