package gossip

import (
	"context"
	"log/slog"
	"net"
	"regexp"
	"strings"
)

// keyMismatch matches memberlist's reports of a complete encrypted TCP message that no key decrypts, and captures the
// peer's address. Every attempt to join sends one. Any datagram fails to decrypt, so UDP proves nothing.
var keyMismatch = regexp.MustCompile(`(?i)failed to (?:receive: no installed keys could decrypt.* from=(\S+)|` +
	`join (\S+): no installed keys could decrypt)`)

// logWriter adapts memberlist's log to slog. Its errors are about single messages, which port scanners, health checks
// and stopping peers cause as well, so they have the debug level.
type logWriter struct {
	log           *slog.Logger
	onKeyMismatch func(host string)
}

func (w logWriter) Write(p []byte) (int, error) {
	line := strings.TrimSpace(string(p))
	if i := strings.Index(line, "["); i >= 0 {
		line = line[i:] // strip memberlist's timestamp
	}
	if m := keyMismatch.FindStringSubmatch(line); m != nil {
		host, _, _ := net.SplitHostPort(m[1] + m[2])
		w.onKeyMismatch(host)
	}
	level := slog.LevelDebug
	if strings.HasPrefix(line, "[WARN]") && !strings.Contains(line, errOtherCluster.Error()) {
		level = slog.LevelInfo
	}
	w.log.Log(context.Background(), level, line, "from", "memberlist")
	return len(p), nil
}
