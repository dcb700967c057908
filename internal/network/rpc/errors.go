package rpc

import (
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// gRPC exposes the cause of a transport failure only as text. Use these functions only to choose an error message.

// IsConnectionError reports whether gRPC failed to connect, as opposed to the server returning err.
func IsConnectionError(err error) bool { return unavailableWith(err, "connection error") }

// IsWrongProtocol reports whether the peer accepted the connection but did not complete an HTTP/2 handshake.
func IsWrongProtocol(err error) bool {
	return unavailableWith(err, "frame too large") || unavailableWith(err, "server preface")
}

// IsWrongNode reports whether a call failed because the last connection attempt ended with ErrWrongNode.
func IsWrongNode(err error) bool { return unavailableWith(err, wrongNodeText) }

func unavailableWith(err error, text string) bool {
	return status.Code(err) == codes.Unavailable && strings.Contains(status.Convert(err).Message(), text)
}
