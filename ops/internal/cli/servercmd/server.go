// Package servercmd implements the commands that set up and run servers: "mortise server", "cert" and "key".
package servercmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/server"
)

type app struct{ *cli.App }

// Commands returns the commands of this package.
func Commands(shared *cli.App) []*cobra.Command {
	a := app{shared}
	return []*cobra.Command{newServer(a), newCert(a), newKey(a)}
}

func newServer(a app) *cobra.Command {
	return cli.Group("server", "Run and configure nodes and gateways", "run", `
		mortise server check-config --config n1.yaml
		mortise server run --config n1.yaml          # on each host
		mortise server init --endpoints n1:7420      # once`,
		newServerRun(a), newServerInit(a), newServerCheck(a), newServerPrint(a))
}

// withSources completes a command that uses a server's configuration, and adds the flags that select its sources.
func (a app) withSources(c *cobra.Command, run func(config.Sources) error) *cobra.Command {
	s := config.Sources{Env: a.Environ}
	c.Flags().StringVar(&s.File, "config", "", "configuration file (YAML)")
	_ = c.MarkFlagFilename("config", "yaml", "yml") // fails only for unknown flags
	c.Flags().StringArrayVar(&s.Set, "set", nil, "override a setting as key=value; repeatable")
	c.Flags().BoolFunc("insecure", "allow non-loopback listeners without TLS", func(value string) error {
		s.Set = append(s.Set, "insecure="+value)
		return nil
	})
	c.RunE = func(*cobra.Command, []string) error { return run(s) }
	return c
}

// withConfig is like withSources, for a command that needs a valid configuration at once.
func (a app) withConfig(c *cobra.Command, run func(*config.Loaded) error) *cobra.Command {
	return a.withSources(c, func(s config.Sources) error {
		l, err := config.Load(s)
		if err != nil {
			return badConfig(err)
		}
		return run(l)
	})
}

func badConfig(err error) error {
	if all, ok := errors.AsType[*config.Error](err); ok && len(all.Problems) > 1 {
		err = fmt.Errorf("%d problems:\n%w", len(all.Problems), err)
	}
	return cli.Errorf(cli.BadConfig, "mortise server check-config --config FILE", "%w", err)
}

// startError classifies a server's failure to load its configuration. A service manager gives up after BadConfig, which
// therefore excludes a file that cannot be read.
func startError(err error) error {
	if _, invalid := errors.AsType[*config.Error](err); invalid {
		return badConfig(err)
	}
	return err
}

func newServerRun(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "run --config FILE",
		Short: "Run a node or a standalone gateway",
		Long: cli.Example("mortise server run --config /etc/mortise/n1.yaml") +
			`Runs a node with its embedded gateway, or a standalone gateway, depending on the
configured mode.

If a file that the configuration names is missing or invalid, or the host lacks one of
its addresses, the server logs the cause and waits. That includes a certificate that
is not valid by the host's clock.

SIGTERM or SIGINT shuts down gracefully: clients move to other gateways and leaders
to other nodes. After SIGTERM, a node first keeps serving for as long as a shard needs
it for its quorum, unless all nodes are stopping. SIGINT (Ctrl-C) skips or ends that
wait, and a repeated SIGTERM is ignored. A second SIGINT exits immediately, without
data loss.

SIGHUP reloads the configuration. Reloadable settings (see docs/reference/config.md) take
effect, and the log lists changes that require a restart. An invalid configuration
is logged and ignored.
` + cli.ExitCodes(78),
	}
	return a.withSources(c, func(s config.Sources) error {
		l, err := config.Load(s)
		logConfig, transient := config.Transient(err)
		if err == nil {
			logConfig = l.Log
		} else if !transient {
			return startError(err)
		}
		return WithLogSink(a.App, logConfig, func() error { return a.runServer(c.Context(), s, logConfig) })
	})
}

func (a app) runServer(ctx context.Context, s config.Sources, logConfig config.Log) error {
	hups := make(chan struct{}, 1)
	untilInterrupt, interrupt := context.WithCancel(ctx)
	defer interrupt()
	ctx, terminate := context.WithCancel(untilInterrupt)
	defer terminate()
	go a.handleSignals(hups, terminate, interrupt)
	bootLog, _ := server.LeveledLogger(logConfig, a.Err)
	l, err := server.AwaitEnvironment(ctx, s, bootLog)
	if errors.Is(err, context.Canceled) {
		return nil
	} else if err != nil {
		return startError(err)
	}
	log, level := server.LeveledLogger(l.Log, a.Err)
	server.RouteGRPCLogs(log)
	reloads := server.NewReloader(s, l, log, level)
	// Reload on a separate goroutine, so that a blocked file read cannot delay SIGTERM. SIGHUPs during a
	// reload coalesce into one more reload.
	go func() {
		for await.Receive(untilInterrupt, hups) {
			reloads.Reload()
		}
	}()
	srv, err := server.Start(l, a.Build().Version, log)
	if err != nil {
		return err
	}
	if f := l.PIDFile; f != "" {
		if err := os.WriteFile(f, fmt.Appendf(nil, "%d\n", os.Getpid()), 0o600); err != nil {
			log.Warn("failed to write PID file", "file", f, "error", err)
		}
	}
	go srv.ReportStatus(untilInterrupt, ctx.Done())
	err = srv.Wait(ctx)
	if err == nil && untilInterrupt.Err() == nil {
		err = srv.AwaitDispensable(untilInterrupt)
	}
	if err != nil {
		// Skip the graceful shutdown: leadership transfers need the disk, which may have failed.
		return err
	}
	if err := srv.Stop(context.Background()); err != nil {
		return fmt.Errorf("stopping: %w", err)
	}
	return nil
}

// handleSignals dispatches a server's signals. A second SIGINT exits the process. A repeated SIGTERM does not, because
// a script that retries would then stop a node that a quorum needs.
func (a app) handleSignals(hups chan struct{}, terminate, interrupt func()) {
	interrupted := false
	for s := range a.Signals {
		switch s {
		case syscall.SIGHUP:
			await.Notify(hups)
		case syscall.SIGTERM:
			terminate()
		case syscall.SIGINT:
			if interrupted {
				os.Exit(128 + int(syscall.SIGINT))
			}
			interrupted = true
			interrupt()
		}
	}
}

func newServerCheck(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "check-config --config FILE",
		Short: "Validate a configuration",
		Long: cli.Example("mortise server check-config --config n1.yaml") +
			`Validates a configuration without starting a server, and reports every problem with
its file and line.
` + cli.ExitCodes(78),
	}
	c.PreRunE = func(*cobra.Command, []string) error {
		if f := c.Flags(); c.Flag("config").Value.String() == "" && !f.Changed("set") && !f.Changed("insecure") {
			return cli.Usagef("mortise server check-config --config FILE", "--config is required")
		}
		return nil
	}
	return a.withConfig(c, func(*config.Loaded) error { return a.Print(nil, "ok") })
}

func newServerPrint(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "print-config --config FILE",
		Short: "Show the effective configuration and the source of each value",
		Long: cli.Example("mortise server print-config --config n1.yaml") +
			`Shows the configuration that a server would use with the same file, environment and
flags. Flags override the environment, which overrides the file.
` + cli.ExitCodes(78),
	}
	return a.withConfig(c, func(l *config.Loaded) error {
		b, err := l.Print()
		if err != nil {
			return err
		}
		return a.Print(nil, string(b))
	})
}

// WithLogSink runs a server with its logs queued in memory, so that a blocked or closed stderr cannot stall,
// suspend or kill it.
func WithLogSink(a *cli.App, c config.Log, run func() error) error {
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
		return &cli.Error{Kind: cli.Failed} // printing the message would block the exit
	}
	return err
}
