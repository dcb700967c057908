package relay

import (
	"context"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/encoding/protowire"
)

const (
	// paddingBytes is the MTU of Ethernet. A probe and its answer each fill a packet, so a link that drops only large
	// packets fails like any other.
	paddingBytes = 1500
	// paddingField is a field that the messages of the health protocol do not define.
	paddingField = protowire.MaxValidNumber
)

// probeRequest is the request of all probes. It must not be modified.
var probeRequest = func() *healthpb.HealthCheckRequest {
	q, tag := new(healthpb.HealthCheckRequest), protowire.AppendTag(nil, paddingField, protowire.BytesType)
	q.ProtoReflect().SetUnknown(protowire.AppendBytes(tag, make([]byte, paddingBytes)))
	return q
}()

// ProbeServer is the health service of a node's internal listener. It returns a probe's padding with the answer.
type ProbeServer struct{ healthpb.HealthServer }

// Check implements healthpb.HealthServer.
func (s ProbeServer) Check(ctx context.Context, q *healthpb.HealthCheckRequest) (*healthpb.HealthCheckResponse, error) {
	r, err := s.HealthServer.Check(ctx, q)
	if err == nil {
		r.ProtoReflect().SetUnknown(q.ProtoReflect().GetUnknown())
	}
	return r, err
}
