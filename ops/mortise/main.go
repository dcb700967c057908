// Command mortise is the Mortise server and its command-line client.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/cli/admincmd"
	"github.com/mortise-lock/mortise/ops/internal/cli/benchcmd"
	"github.com/mortise-lock/mortise/ops/internal/cli/devcmd"
	"github.com/mortise-lock/mortise/ops/internal/cli/lockcmd"
	"github.com/mortise-lock/mortise/ops/internal/cli/servercmd"
)

var commands = []cli.Commands{
	lockcmd.Commands, admincmd.Commands, servercmd.Commands, devcmd.Commands, benchcmd.Commands,
}

// version is set by the linker.
var version string

func main() {
	interrupted := make(chan os.Signal, 1)
	if !signal.Ignored(syscall.SIGINT) {
		signal.Notify(interrupted, syscall.SIGINT)
	}
	signals := make(chan os.Signal, 16)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1,
		syscall.SIGUSR2, syscall.SIGWINCH)
	self, err := os.Executable()
	if err != nil {
		self = os.Args[0]
	}
	env := &cli.Env{
		In: os.Stdin, Out: os.Stdout, Err: os.Stderr, Environ: os.Environ(), Signals: signals, Self: self,
		Version: version,
	}
	status := code(cli.Run(context.Background(), env, os.Args[1:], commands...))
	signal.Stop(interrupted) // waits for a signal in flight
	if status == 128+int(syscall.SIGINT) && len(interrupted) > 0 && os.Getpid() != 1 {
		// After Ctrl-C, bash aborts a script only if the child died of the signal; exit code 130 is not enough.
		// PID 1 cannot die of its own signal, and the Go runtime would then exit with code 2.
		signal.Reset(syscall.SIGINT)
		_ = syscall.Kill(os.Getpid(), syscall.SIGINT)
		time.Sleep(time.Second) // another thread may handle the signal
	}
	os.Exit(status)
}

// code prints err, if it has a message, and returns the exit code.
func code(err error) int {
	e, failed := errors.AsType[*cli.Error](err)
	if !failed {
		return 0
	}
	if e.Err != nil {
		fmt.Fprintln(os.Stderr, "mortise:", e)
	}
	return cmp.Or(e.Code, int(e.Kind))
}
