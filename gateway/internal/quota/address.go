package quota

import (
	"context"
	"net/netip"
	"sync"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// DefaultAddressShare is the default percentage for PerAddress.
const DefaultAddressShare = 50

// PerAddress limits each client IP address, across all its connections, to a percentage of the gateway's concurrent
// session streams and LockService calls. Excess requests fail with RESOURCE_EXHAUSTED. Under access control the
// identity replaces the address, because a tenant can have many addresses, or share one with other tenants.
// PlacementService and callers with neither are exempt.
func PerAddress(next api.Service, limits core.Limits, percent int) api.Service {
	return &perAddress{
		next:       next,
		maxStreams: max(limits.Streams*percent/100, 1),
		maxCalls:   max(limits.Calls*percent/100, 1),
		inUse:      map[resource]int{},
	}
}

type perAddress struct {
	next                 api.Service
	maxStreams, maxCalls int

	mu    sync.Mutex
	inUse map[resource]int // has no zero entries
}

// resource identifies one counter of one identity or address.
type resource struct {
	kind     string // "calls" or "streams"
	identity string
	addr     netip.Addr
}

// resourceOf returns the counter that a request uses, or false if the request is exempt.
func resourceOf(kind string, caller api.Caller, method api.Method) (resource, bool) {
	if caller.Identity != "" {
		return resource{kind: kind, identity: caller.Identity}, method.IsLockService()
	}
	return resource{kind: kind, addr: caller.Addr}, caller.Addr.IsValid() && method.IsLockService()
}

// limitName returns the value of ErrorDetail.limit_name.
func (r resource) limitName() string {
	if r.identity != "" {
		return r.kind + "_per_identity"
	}
	return r.kind + "_per_address"
}

func (q *perAddress) Call(
	ctx context.Context, caller api.Caller, method api.Method, req proto.Message,
) (api.Response, error) {
	if r, ok := resourceOf("calls", caller, method); ok {
		if err := q.acquire(r, core.CallLimit(req, q.maxCalls)); err != nil {
			return api.Response{}, err
		}
		defer q.release(r)
	}
	return q.next.Call(ctx, caller, method, req)
}

func (q *perAddress) Stream(caller api.Caller, method api.Method, stream grpc.ServerStream) error {
	if r, ok := resourceOf("streams", caller, method); ok {
		if err := q.acquire(r, q.maxStreams); err != nil {
			return err
		}
		defer q.release(r)
	}
	return q.next.Stream(caller, method, stream)
}

func (q *perAddress) acquire(r resource, limit int) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.inUse[r] >= limit {
		return core.LimitReached(r.limitName(), limit).Err()
	}
	q.inUse[r]++
	return nil
}

func (q *perAddress) release(r resource) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.inUse[r]--; q.inUse[r] == 0 {
		delete(q.inUse, r)
	}
}
