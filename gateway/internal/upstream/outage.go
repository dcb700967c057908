package upstream

import (
	"log/slog"
	"time"
)

// outagePatience is how long a connection may fail before that is a warning. Nodes are expected to be unavailable for a
// while when they start or restart.
const outagePatience = 30 * time.Second

// outage logs the repeated failures of a connection: the first as information, and one more as a warning if they last.
// The zero value means that the connection works.
type outage struct {
	since  time.Time
	warned bool
}

func (o *outage) fail(log *slog.Logger, message string, attrs ...any) {
	switch {
	case o.since.IsZero():
		o.since = time.Now()
		log.Info(message, attrs...)
	case !o.warned && time.Since(o.since) >= outagePatience:
		o.warned = true
		log.Warn(message, append(attrs, "for", time.Since(o.since).Round(time.Second))...)
	}
}
