package server

import (
	"cmp"
	"context"
	"os"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/mortise-lock/mortise/internal/await"
)

const (
	statusInterval = 500 * time.Millisecond
	stopAdvice     = ". To stop the whole cluster, run 'systemctl stop --no-block mortise' on every host."
)

// setServiceStatus sets the line that 'systemctl status' shows. It does nothing outside systemd.
func setServiceStatus(text string) {
	_, _ = daemon.SdNotify(false, "STATUS="+strings.ReplaceAll(text, "\n", " ")) // the log has the same information
}

// ReportStatus tells systemd why the server is not ready or has not stopped yet, until ctx is done. The caller closes
// stopping when the server is asked to stop.
func (s *Server) ReportStatus(ctx context.Context, stopping <-chan struct{}) {
	if os.Getenv("NOTIFY_SOCKET") == "" {
		return
	}
	for reported := ""; await.Sleep(ctx, statusInterval); {
		text := cmp.Or(s.unready(), "serving")
		select {
		case <-stopping:
			text += stopAdvice
		default:
		}
		if text != reported {
			setServiceStatus(text)
			reported = text
		}
	}
}
