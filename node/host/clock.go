package host

import (
	"time"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/proto/bootclock"
)

// bootTime reads the clock that leases and the age of frames run on. It goes on
// while the host is suspended, so that a stall is seen whatever caused it.
func bootTime() worker.Time { return worker.Time(bootclock.Now()) }

const (
	tickEvery = 100 * time.Millisecond
	// stallAfter: loops are woken by every tick, so a gap this long means that
	// the process, or the machine, stood still.
	stallAfter = 500 * time.Millisecond
	// ticksMax bounds how many missed ticks are made up for at once: after a
	// pause the messages that waited in sockets must have a chance before any
	// election timeout.
	ticksMax = 3
)
