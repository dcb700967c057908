package cli

import (
	"context"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/resolver"
)

// idleConn is the connection of the last successful call with a context from ReuseConnection.
type idleConn struct {
	cc *grpc.ClientConn // nil if there is none
	to target
}

type idleConnKey struct{}

// ReuseConnection returns a context whose calls share a connection for as long as they succeed at the same gateway.
// Other calls each pay for a handshake. The calls must not be concurrent, and done must follow the last call.
//
// It is meant for a series of reads, such as the pages of a listing. A change that fails on a connection which broke
// while it was idle would have an unknown outcome.
func ReuseConnection(ctx context.Context) (_ context.Context, done func()) {
	idle := new(idleConn)
	return context.WithValue(ctx, idleConnKey{}, idle), idle.close
}

func (c *idleConn) close() {
	if c.cc != nil {
		c.cc.Close()
		c.cc = nil
	}
}

// withConnection calls do with the idle connection of ctx if that leads to the target, and otherwise with a new one.
func (a *App) withConnection(ctx context.Context, to target, do func(*grpc.ClientConn) error) error {
	idle, reuse := ctx.Value(idleConnKey{}).(*idleConn)
	if !reuse {
		idle = new(idleConn)
		defer idle.close()
	}
	if idle.cc == nil || idle.to.endpoint != to.endpoint ||
		!slices.EqualFunc(idle.to.addresses, to.addresses, resolver.Address.Equal) {
		idle.close()
		cc, err := a.dial(to)
		if err != nil {
			return err
		}
		*idle = idleConn{cc, to}
	}
	err := do(idle.cc)
	if err != nil {
		idle.close()
	}
	return err
}
