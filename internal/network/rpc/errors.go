package rpc

import (
	"regexp"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// gRPC exposes the cause of a transport failure only as text. Use these functions only to choose an error message.

// IsConnectionError reports whether gRPC failed to connect, as opposed to the server returning err.
func IsConnectionError(err error) bool { return unavailableWith(err, "connection error") }

// IsDialError reports whether gRPC failed to establish a TCP connection.
func IsDialError(err error) bool { return unavailableWith(err, "Error while dialing") }

// IsWrongProtocol reports whether the peer accepted the connection, and then closed it or answered with something other
// than HTTP/2. A silent peer does not count, because a frozen process is silent too.
func IsWrongProtocol(err error) bool {
	silent := unavailableWith(err, "closed network connection") || unavailableWith(err, "i/o timeout")
	return unavailableWith(err, "frame too large") || unavailableWith(err, "server preface") && !silent
}

// IsTLSAlert reports whether the peer rejected the TLS handshake. With TLS 1.3, IsWrongProtocol can be true as well.
func IsTLSAlert(err error) bool { return unavailableWith(err, "remote error: tls") }

// IsWrongNode reports whether a call failed because the last connection attempt ended with ErrWrongNode.
func IsWrongNode(err error) bool { return unavailableWith(err, wrongNodeText) }

// IsOtherCluster is like IsWrongNode, for a node of another cluster.
func IsOtherCluster(err error) bool { return unavailableWith(err, wrongNodeText+otherClusterText) }

var (
	closedConnection = regexp.MustCompile(
		`EOF$|connection reset|broken pipe|closed network connection|closing transport|transport is closing`)
	// connectionError captures the text inside the prefixes of gRPC and of package net.
	connectionError = regexp.MustCompile(`connection error: desc = "(?:transport: [^:]+: )?(?:dial .*: )?(.*)"`)
)

// Cause returns a phrase for an admin that says why a call to a peer failed, such as "connection refused".
func Cause(err error) string {
	message := status.Convert(err).Message()
	if match := connectionError.FindStringSubmatch(message); match != nil {
		message = match[1]
	}
	switch {
	case status.Code(err) == codes.DeadlineExceeded, unavailableWith(err, "i/o timeout"),
		unavailableWith(err, "context deadline exceeded"):
		return "no response in time"
	case status.Code(err) == codes.Unavailable && closedConnection.MatchString(message):
		return "the connection was closed"
	}
	return message
}

func unavailableWith(err error, text string) bool {
	return status.Code(err) == codes.Unavailable && strings.Contains(status.Convert(err).Message(), text)
}
