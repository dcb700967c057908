//go:build !linux

package connlimit

import (
	"net"
	"time"
)

// These socket options are specific to Linux.

func limitUnsent(net.Conn) {}

func limitAckTime(net.Conn, time.Duration) {}
