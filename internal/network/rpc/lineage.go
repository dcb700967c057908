package rpc

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// lineageHeader has the encoded lineage of the caller's placement map. A relay passes it on.
const lineageHeader = "mortise-lineage-bin"

// OtherHistoryText starts the message with which a node rejects a caller whose map has another history.
const OtherHistoryText = "the node follows another history of the cluster"

// WithMap returns the context for a call that only a node with the history of m may serve. With a nil map, any may.
func WithMap(ctx context.Context, m *placementv1.Map) context.Context {
	if m == nil {
		return ctx
	}
	b, _ := proto.Marshal(m.Lineage) // it was part of a valid map
	return metadata.AppendToOutgoingContext(ctx, lineageHeader, string(b))
}

// IncomingLineage returns the lineage of a server's caller, or nil if the caller accepts any history.
func IncomingLineage(ctx context.Context) (*placementv1.Lineage, error) {
	values := metadata.ValueFromIncomingContext(ctx, lineageHeader)
	if len(values) == 0 {
		return nil, nil
	}
	l := new(placementv1.Lineage)
	if err := proto.Unmarshal([]byte(values[0]), l); err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "%s must be a lineage: %v", lineageHeader, err)
	}
	return l, nil
}

// IsOtherHistory reports whether a node has rejected a call because of the caller's lineage.
func IsOtherHistory(err error) bool { return unavailableWith(err, OtherHistoryText) }
