// Command mortise is the Mortise server and its command-line client.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/cli"
)

// codes maps error kinds to the exit codes documented in "mortise help exit-codes".
var codes = map[cli.Kind]int{
	cli.Failed: 1, cli.Usage: 2, cli.Degraded: 3, cli.NotFound: 66, cli.Unreachable: 69, cli.NotAcquired: 75,
	cli.Denied:    77,
	cli.BadConfig: 78, cli.LockLost: 80, cli.NotStarted: 125, cli.CantExecute: 126, cli.NoCommand: 127,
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
	status := code(cli.Run(context.Background(), env, os.Args[1:]))
	signal.Stop(interrupted) // waits for a signal in flight
	if status == 128+int(syscall.SIGINT) && len(interrupted) > 0 {
		// After Ctrl-C, bash aborts a script only if the child died of the signal; exit code 130 is not enough.
		signal.Reset(syscall.SIGINT)
		_ = syscall.Kill(os.Getpid(), syscall.SIGINT)
		time.Sleep(time.Second) // another thread may handle the signal
	}
	os.Exit(status)
}

// code prints err, if it has a message, and returns the exit code.
func code(err error) int {
	if err == nil {
		return 0
	}
	var e *cli.Error
	if !errors.As(err, &e) {
		fmt.Fprintln(os.Stderr, "mortise:", err)
		return 1
	}
	if e.Err != nil {
		fmt.Fprintln(os.Stderr, "mortise:", e.Error())
	}
	switch {
	case e.Code != 0, e.Kind == cli.CommandStatus:
		return e.Code
	default:
		return codes[e.Kind]
	}
}
