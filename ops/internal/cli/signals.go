package cli

import (
	"context"
	"os"
	"os/signal"
	"sync"
	"syscall"
)

// ignoredAtStart records the inherited dispositions before main installs its handlers. The Go runtime preserves them
// only for these two signals.
var ignoredAtStart = map[syscall.Signal]bool{
	syscall.SIGHUP: signal.Ignored(syscall.SIGHUP),
	syscall.SIGINT: signal.Ignored(syscall.SIGINT),
}

// keepIgnored ignores s, in this process and its children, if the process was started with s ignored.
func keepIgnored(s syscall.Signal) {
	if ignoredAtStart[s] {
		signal.Ignore(s)
	}
}

// ends returns the exit code of a command that this signal ends, or 0 if it ends
// none.
func ends(s os.Signal) int {
	switch s {
	case syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT:
		return 128 + int(s.(syscall.Signal))
	}
	return 0
}

// interruptible returns a context that a signal ends. release gives the signals
// back to whoever reads them next; it returns the exit code of the one that came,
// or 0, and may be called again.
func (a *app) interruptible(ctx context.Context) (_ context.Context, release func() int) {
	ctx, cancel := context.WithCancel(ctx)
	over := make(chan int, 1)
	go func() {
		for {
			select {
			case <-ctx.Done():
				over <- 0
				return
			case s := <-a.Signals:
				if code := ends(s); code != 0 {
					cancel()
					over <- code
					return
				}
			}
		}
	}()
	return ctx, sync.OnceValue(func() int {
		cancel()
		return <-over
	})
}
