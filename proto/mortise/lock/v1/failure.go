package lockv1

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Err converts f to a gRPC status error that carries its ErrorDetail. It returns nil if f is nil.
func (f *Failure) Err() error {
	if f == nil {
		return nil
	}
	st := status.New(codes.Code(f.Code), f.Message)
	if f.Detail != nil {
		if detailed, err := st.WithDetails(f.Detail); err == nil {
			st = detailed
		}
	}
	return st.Err()
}
