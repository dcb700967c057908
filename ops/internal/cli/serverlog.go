package cli

import (
	"os"
	"os/signal"
	"syscall"

	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/server"
)

// withLogSink runs a server such that no state of stderr can block, suspend or kill it.
func (a *app) withLogSink(c config.Log, run func() error) error {
	if a.Err == os.Stderr {
		// A write raises SIGPIPE once the reader has exited, and SIGTTOU in a background job under `stty tostop`.
		signal.Ignore(syscall.SIGPIPE, syscall.SIGTTOU)
	}
	stderr := a.Err
	sink := server.NewLogSink(c, stderr)
	a.Err = sink
	err := run()
	a.Err = stderr
	if flushed := sink.Close(); !flushed && err != nil {
		return &Error{Kind: Failed} // printing the message would block the exit
	}
	return err
}
