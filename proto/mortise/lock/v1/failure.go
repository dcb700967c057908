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

// FailureOf is the inverse of [Failure.Err]. An error without a gRPC status has the code UNKNOWN.
func FailureOf(err error) *Failure {
	if err == nil {
		return nil
	}
	st := status.Convert(err)
	f := &Failure{Code: int32(st.Code()), Message: st.Message()}
	for _, d := range st.Details() {
		if d, ok := d.(*ErrorDetail); ok {
			f.Detail = d
		}
	}
	return f
}
