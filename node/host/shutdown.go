package host

import (
	"context"
	"errors"
	"time"

	"github.com/mortise-lock/mortise/node/lifecycle"
)

const (
	// disconnectTimeout bounds how long a failing node spends closing its connections.
	disconnectTimeout = 200 * time.Millisecond
	// leaderPollInterval is the polling interval of waits for a leadership change.
	leaderPollInterval = 20 * time.Millisecond
)

// fatal reports an unrecoverable error. It closes the connections first: a process that is blocked in a system call on
// a stalled disk cannot exit, and its sockets would stay open.
func (n *Node) fatal(err error) {
	n.fatalOnce.Do(func() {
		n.proc.log.Error("fatal error; stopping the node", "error", err)
		n.proc.failed.Store(true)
		n.updateHealth()
		if mb := n.member.Load(); mb != nil {
			done := make(chan struct{})
			go func() {
				defer close(done)
				n.gateways.disconnect()
				n.server.Stop()
				mb.transport.Close()
				n.peers.conns.Close()
			}()
			select {
			case <-done:
			case <-time.After(disconnectTimeout):
			}
		}
		n.proc.cfg.OnFatal(err)
	})
}

// Shutdown transfers all leaderships to other nodes and then stops the node. ctx and lifecycle.DrainTimeout bound only
// the transfers.
func (n *Node) Shutdown(ctx context.Context) error {
	n.proc.draining.Store(true)
	n.updateHealth()
	n.proc.log.Info("stopping: transferring leaderships")
	ctx, cancel := context.WithTimeout(ctx, lifecycle.DrainTimeout)
	defer cancel()
	began := time.Now()
	if mb := n.member.Load(); mb == nil || mb.workers.awaitDrained(ctx) {
		n.proc.log.Info("leaderships transferred", "duration", time.Since(began).Round(time.Millisecond))
	} else {
		n.proc.log.Warn("leadership transfers timed out; stopping anyway")
	}
	defer n.proc.log.Info("node stopped")
	return n.stop()
}

// Kill stops the node without transferring leaderships. Tests use it to approximate a crash.
func (n *Node) Kill() error {
	n.proc.draining.Store(true)
	return n.stop()
}

// stop releases all resources, including those of a partially opened node.
func (n *Node) stop() (err error) {
	n.proc.cancel()
	if n.server != nil {
		n.server.Stop()
	} else if n.lis != nil {
		n.lis.Close()
	}
	for _, l := range n.loops() {
		l.close()
	}
	if mb := n.member.Load(); mb != nil {
		mb.transport.Close()
	}
	n.peers.conns.Close()
	if n.peers.gossip != nil {
		err = n.peers.gossip.Close()
	}
	n.proc.work.Wait()
	if n.storage.log != nil {
		err = errors.Join(err, n.storage.log.Close())
	}
	return err
}
