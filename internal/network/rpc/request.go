package rpc

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"

	"google.golang.org/grpc/metadata"
)

// requestHeader makes the retries of a PlacementService call safe. Its value is a random ID and the generation of the
// map from which the caller decided on the change, or 0: two decimal numbers with a space between them.
const requestHeader = "mortise-admin-request"

// NewRequest returns a context for all attempts of one PlacementService call. The change is applied at most once.
// Unless seen is 0, it is ABORTED if another admin has changed the same object after that generation of the map.
func NewRequest(ctx context.Context, seen uint64) context.Context {
	var id [8]byte
	_, _ = rand.Read(id[:]) // never fails
	return withRequest(ctx, binary.BigEndian.Uint64(id[:])|1, seen)
}

// ForwardRequest returns a context in which a server passes its caller's request on. It starts one if there is none.
func ForwardRequest(ctx context.Context) context.Context {
	if id, seen := IncomingRequest(ctx); id != 0 {
		return withRequest(ctx, id, seen)
	}
	return NewRequest(ctx, 0)
}

// IncomingRequest returns the request of a server's caller, or zeros.
func IncomingRequest(ctx context.Context) (id, seen uint64) {
	if values := metadata.ValueFromIncomingContext(ctx, requestHeader); len(values) > 0 {
		if _, err := fmt.Sscan(values[0], &id, &seen); err == nil {
			return id, seen
		}
	}
	return 0, 0
}

func withRequest(ctx context.Context, id, seen uint64) context.Context {
	return metadata.AppendToOutgoingContext(ctx, requestHeader, fmt.Sprint(id, seen))
}
