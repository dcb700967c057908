package connlimit

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// maxUnsentBytes bounds what the kernel queues beyond the peer's window. By default the kernel queues megabytes for
// each connection whose client does not read, and those bytes count against the container's memory.
const maxUnsentBytes = 64 << 10

func limitUnsent(c net.Conn) { setOption(c, unix.TCP_NOTSENT_LOWAT, maxUnsentBytes) }

// limitAckTime makes the kernel close a connection whose data stays unacknowledged for d.
func limitAckTime(c net.Conn, d time.Duration) {
	setOption(c, unix.TCP_USER_TIMEOUT, int(d.Milliseconds()))
}

// setOption ignores errors: the connection has been closed, or works without the option.
func setOption(c net.Conn, option, value int) {
	if tcp, ok := c.(*net.TCPConn); ok {
		if raw, err := tcp.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, option, value) })
		}
	}
}
