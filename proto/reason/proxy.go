package reason

import (
	"regexp"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// notGRPC matches the messages with which gRPC reports a response that has no gRPC status. It has no error types
// for them.
var notGRPC = regexp.MustCompile(`^(unexpected HTTP status code|transport: received unexpected content-type|` +
	`malformed header: missing HTTP|stream terminated by RST_STREAM|server closed the stream without sending trailers)`)

// ProxyErrorAsUnavailable returns err with the code Unavailable if it stands for an error page or a reset stream, and
// otherwise unchanged. gRPC gives some of those a permanent code, such as Unimplemented for status 404, although they
// come from a proxy that may find a gateway later.
func ProxyErrorAsUnavailable(err error) error {
	switch s := status.Convert(err); {
	case s.Code() == codes.Unimplemented && s.Message() == "": // Envoy's form of status 404
		return status.Error(codes.Unavailable, "the proxy has no route for the call")
	case s.Code() != codes.DeadlineExceeded && notGRPC.MatchString(s.Message()):
		return status.Error(codes.Unavailable, s.Message())
	}
	return err
}
