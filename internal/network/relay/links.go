package relay

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/internal/network/relay/paths"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

const (
	// examineAfter is how long a direct path must be silent before it is examined, and the pause between examinations.
	examineAfter = 3 * paths.ProbeInterval
	// rttSamples is the number of probes whose minimum is the RTT. The minimum excludes scheduling delays.
	rttSamples = 8
)

// link records the state of a direct path, for diagnosis only. Routing does not depend on it.
type link struct {
	answered time.Time       // the last answer to a probe, or when the node was added
	rtts     []time.Duration // of the last probes
	// examining is set during an examination, and examined is the end of the last one.
	examining bool
	examined  time.Time
	failure   placementv1.LinkFailure
	err       string
}

func (l *link) onAnswer(rtt time.Duration) {
	l.answered, l.failure, l.err = time.Now(), placementv1.LinkFailure_LINK_FAILURE_UNSPECIFIED, ""
	l.rtts = append(l.rtts[max(len(l.rtts)+1-rttSamples, 0):], rtt)
}

func (l *link) needsExamination() bool {
	return !l.examining && min(time.Since(l.answered), time.Since(l.examined)) >= examineAfter
}

// Links returns the direct paths to all nodes, sorted by node ID. Their gossip fields are unset.
func (p *Pool) Links() (links []*placementv1.Link) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, e := range p.byID {
		l := &placementv1.Link{
			Node: id, Failure: e.link.failure, Error: e.link.err, Relay: p.table.Via(id),
			SilentMs: uint64(time.Since(e.link.answered).Milliseconds()),
		}
		if len(e.link.rtts) > 0 {
			l.RttUs = uint64(slices.Min(e.link.rtts).Microseconds())
		}
		links = append(links, l)
	}
	slices.SortFunc(links, func(a, b *placementv1.Link) int { return cmp.Compare(a.Node, b.Node) })
	return links
}

// Silent reports whether the node at address has answered on no path for paths.ProbeTimeout.
func (p *Pool) Silent(address string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.byAddress[address]
	return e != nil && p.table.Silent(e.ID)
}

// examine records why a direct path is silent. It uses a new connection, because gRPC reports the cause only as text,
// and only once its keepalive has expired.
func (p *Pool) examine(ctx context.Context, e *peer) {
	began := time.Now()
	failure, err := p.connect(ctx, e.Address)
	p.mu.Lock()
	defer p.mu.Unlock()
	l := &e.link
	l.examining, l.examined = false, time.Now()
	if l.answered.After(began) {
		return
	}
	l.failure, l.err = failure, ""
	if err != nil {
		if op, ok := errors.AsType[*net.OpError](err); ok && op.Addr != nil {
			err = op.Err // without the addresses
		}
		l.err = err.Error()
	}
}

// connect opens a connection, asks for the node's identity, and classifies the step that failed.
func (p *Pool) connect(ctx context.Context, address string) (placementv1.LinkFailure, error) {
	dial := p.cfg.Dialer
	if dial == nil {
		dial = func(ctx context.Context, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		}
	}
	dialCtx, cancel := context.WithTimeout(ctx, paths.ProbeTimeout)
	defer cancel()
	raw, err := dial(dialCtx, address)
	if _, ok := errors.AsType[*net.DNSError](err); ok {
		return placementv1.LinkFailure_LINK_FAILURE_UNRESOLVED, err
	} else if errors.Is(err, syscall.ECONNREFUSED) {
		return placementv1.LinkFailure_LINK_FAILURE_REFUSED, err
	} else if err != nil {
		return placementv1.LinkFailure_LINK_FAILURE_UNREACHABLE, err
	}
	defer raw.Close()
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })()
	_ = raw.SetDeadline(time.Now().Add(paths.ProbeTimeout)) // fails only if the connection is closed
	c := raw
	if p.cfg.TLS != nil {
		config := p.cfg.TLS.Clone()
		config.NextProtos = []string{"h2"}
		config.ServerName, _, _ = net.SplitHostPort(address)
		secure := tls.Client(raw, config)
		if err := secure.Handshake(); err != nil && !isTransportError(err) {
			return placementv1.LinkFailure_LINK_FAILURE_TLS, err
		}
		c = secure
	}
	id, err := rpc.AskIdentity(c)
	switch {
	case errors.Is(err, rpc.ErrNotNode): // the link works
		return placementv1.LinkFailure_LINK_FAILURE_UNSPECIFIED, nil
	case errors.Is(err, os.ErrDeadlineExceeded):
		return placementv1.LinkFailure_LINK_FAILURE_NOT_ANSWERING, nil
	case err != nil && !isTransportError(err): // in TLS 1.3, a client learns only now that it was rejected
		return placementv1.LinkFailure_LINK_FAILURE_TLS, err
	case err != nil:
		return placementv1.LinkFailure_LINK_FAILURE_CLOSED, err
	}
	if verify := p.verifier(connKey{address: address}); verify != nil {
		if err := verify(id); err != nil {
			return placementv1.LinkFailure_LINK_FAILURE_UNRESOLVED, err
		}
	}
	return placementv1.LinkFailure_LINK_FAILURE_UNSPECIFIED, nil
}

// isTransportError reports whether a connection failed below TLS.
func isTransportError(err error) bool {
	if op, ok := errors.AsType[*net.OpError](err); ok {
		return op.Op == "read" || op.Op == "write" // crypto/tls reports alerts with other operations
	}
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, os.ErrDeadlineExceeded)
}
