// Package servercmd implements the commands that set up and run servers: "mortise server", "cert" and "key".
package servercmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/server"
	"github.com/mortise-lock/mortise/proto/await"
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

// withConfig completes a command that loads a server's configuration, and adds the flags that select its sources.
func (a app) withConfig(c *cobra.Command, run func(config.Sources, *config.Loaded) error) *cobra.Command {
	s := config.Sources{Env: a.Environ}
	c.Flags().StringVar(&s.File, "config", "", "configuration file (YAML)")
	_ = c.MarkFlagFilename("config", "yaml", "yml") // fails only for unknown flags
	c.Flags().StringArrayVar(&s.Set, "set", nil, "override a setting as key=value; repeatable")
	c.Flags().BoolFunc("insecure", "allow non-loopback listeners without TLS", func(value string) error {
		on, err := strconv.ParseBool(value)
		s.Set = append(s.Set, "insecure="+strconv.FormatBool(on))
		return err
	})
	c.RunE = func(*cobra.Command, []string) error {
		l, err := config.Load(s)
		if all, ok := errors.AsType[*config.Error](err); ok && len(all.Problems) > 1 {
			err = fmt.Errorf("%d problems:\n%w", len(all.Problems), err)
		}
		if err != nil {
			return cli.Errorf(cli.BadConfig, "mortise server check-config --config FILE", "%w", err)
		}
		return run(s, l)
	}
	return c
}

func newServerRun(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "run --config FILE",
		Short: "Run a node or a standalone gateway",
		Long: cli.Example("mortise server run --config /etc/mortise/n1.yaml") +
			`Runs a node with its embedded gateway, or a standalone gateway, depending on the
configured mode.

SIGTERM or SIGINT shuts down gracefully: clients move to other gateways and leaders
to other nodes. A second signal exits immediately, without data loss.

SIGHUP reloads the configuration. Reloadable settings (see docs/reference/config.md) take
effect, and the log lists changes that require a restart. An invalid configuration
is logged and ignored.
` + cli.ExitCodes(78),
	}
	return a.withConfig(c, func(s config.Sources, l *config.Loaded) error {
		return WithLogSink(a.App, l.Log, func() error { return a.runServer(c.Context(), s, l) })
	})
}

func (a app) runServer(ctx context.Context, s config.Sources, l *config.Loaded) error {
	log, level := server.LeveledLogger(l.Log, a.Err)
	server.RouteGRPCLogs(log)
	reloads := server.NewReloader(s, l, log, level)
	// Reload on a separate goroutine, so that a blocked file read cannot delay SIGTERM. SIGHUPs during a
	// reload coalesce into one more reload.
	hups := make(chan struct{}, 1)
	running, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		for await.Receive(running, hups) {
			reloads.Reload()
		}
	}()
	ctx, stop := a.UntilSignal(ctx, func() { await.Notify(hups) })
	defer stop()
	srv, err := server.Start(l, a.Build().Version, log)
	if err != nil {
		return err
	}
	if f := l.PIDFile; f != "" {
		if err := os.WriteFile(f, fmt.Appendf(nil, "%d\n", os.Getpid()), 0o600); err != nil {
			log.Warn("failed to write PID file", "file", f, "error", err)
		}
	}
	if err := srv.Wait(ctx); err != nil {
		// Skip the graceful shutdown: leadership transfers need the disk, which may have failed.
		return err
	}
	if err := srv.Stop(context.Background()); err != nil {
		return fmt.Errorf("stopping: %w", err)
	}
	return nil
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
	return a.withConfig(c, func(config.Sources, *config.Loaded) error { return a.Print(nil, "ok") })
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
	return a.withConfig(c, func(_ config.Sources, l *config.Loaded) error {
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
