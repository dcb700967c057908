package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/server"
	"github.com/spf13/cobra"
)

func newServer(a *app) *cobra.Command {
	return group("server", "Run and configure nodes and gateways", "run", `
		mortise server check-config --config n1.yaml
		mortise server run --config n1.yaml          # on each host
		mortise server init --endpoints n1:7420      # once`,
		newServerRun(a), newServerInit(a), newServerCheck(a), newServerPrint(a))
}

// sources registers the flags that select configuration sources.
func (a *app) sources(c *cobra.Command) *config.Sources {
	s := &config.Sources{Env: a.Environ}
	c.Flags().StringVar(&s.File, "config", "", "configuration file (YAML)")
	_ = c.MarkFlagFilename("config", "yaml", "yml") // fails only for unknown flags
	c.Flags().StringArrayVar(&s.Set, "set", nil, "override a setting as key=value; repeatable")
	c.Flags().BoolFunc("insecure", "allow non-loopback listeners without TLS", func(value string) error {
		on, err := strconv.ParseBool(value)
		s.Set = append(s.Set, "insecure="+strconv.FormatBool(on))
		return err
	})
	return s
}

func (a *app) load(cmd *cobra.Command, s *config.Sources) (*config.Loaded, error) {
	l, err := config.Load(*s)
	if err != nil {
		var all *config.Error
		if errors.As(err, &all) && len(all.Problems) > 1 {
			err = fmt.Errorf("%d problems:\n%w", len(all.Problems), err)
		}
		return nil, &Error{Kind: BadConfig, Err: err, Next: "mortise server check-config --config FILE"}
	}
	return l, nil
}

func newServerRun(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "run --config FILE",
		Short: "Run a node or a standalone gateway",
		Long: example("mortise server run --config /etc/mortise/n1.yaml") +
			`Runs a node with its embedded gateway, or a standalone gateway, depending on the
configured mode.

SIGTERM or SIGINT shuts down gracefully: clients move to other gateways and leaders
to other nodes. A second signal exits immediately, without data loss.

SIGHUP reloads the configuration. Reloadable settings (see docs/config.md) take
effect, and the log lists changes that require a restart. An invalid configuration
is logged and ignored.
` + exitCodesHelp(78),
		Args: exactArgs(0, "no arguments"),
	}
	s := a.sources(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		l, err := a.load(cmd, s)
		if err != nil {
			return err
		}
		return a.withLogSink(l.Log, func() error { return a.runServer(cmd.Context(), *s, l) })
	}
	return c
}

func (a *app) runServer(ctx context.Context, s config.Sources, l *config.Loaded) error {
	log, level := server.LeveledLogger(l.Log, a.Err)
	server.RouteGRPCLogs(log)
	reloads := server.NewReloader(s, l, log, level)
	// Reload on a separate goroutine, so that a blocked file read cannot delay SIGTERM. SIGHUPs during a
	// reload coalesce into one more reload.
	hups := make(chan struct{}, 1)
	done := make(chan struct{})
	defer close(done)
	go func() {
		for {
			select {
			case <-hups:
				reloads.Reload()
			case <-done:
				return
			}
		}
	}()
	ctx, stop := a.untilSignal(ctx, func() {
		select {
		case hups <- struct{}{}:
		default:
		}
	})
	defer stop()
	srv, err := server.Start(l, a.build().Version, log)
	if err != nil {
		return &Error{Kind: Failed, Err: err}
	}
	if f := l.PIDFile; f != "" {
		if err := os.WriteFile(f, fmt.Appendf(nil, "%d\n", os.Getpid()), 0o600); err != nil {
			log.Warn("failed to write PID file", "file", f, "error", err)
		}
	}
	if err := srv.Wait(ctx); err != nil {
		// Skip the graceful shutdown: leadership transfers need the disk, which may have failed.
		return &Error{Kind: Failed, Err: err}
	}
	if err := srv.Stop(context.Background()); err != nil {
		return &Error{Kind: Failed, Err: fmt.Errorf("stopping: %w", err)}
	}
	return nil
}

func newServerCheck(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "check-config --config FILE",
		Short: "Validate a configuration",
		Long: example("mortise server check-config --config n1.yaml") +
			`Validates a configuration without starting a server, and reports every problem with
its file and line.
` + exitCodesHelp(78),
		Args: exactArgs(0, "no arguments"),
	}
	s := a.sources(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if s.File == "" && len(s.Set) == 0 {
			return usagef("mortise server check-config --config FILE", "--config is required")
		}
		if _, err := a.load(cmd, s); err != nil {
			return err
		}
		_, err := fmt.Fprintln(a.Out, "ok")
		return err
	}
	return c
}

func newServerPrint(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "print-config --config FILE",
		Short: "Show the effective configuration and the source of each value",
		Long: example("mortise server print-config --config n1.yaml") +
			`Shows the configuration that a server would use with the same file, environment and
flags. Flags override the environment, which overrides the file.
` + exitCodesHelp(78),
		Args: exactArgs(0, "no arguments"),
	}
	s := a.sources(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		l, err := a.load(cmd, s)
		if err != nil {
			return err
		}
		b, err := l.Print()
		if err == nil {
			_, err = a.Out.Write(b)
		}
		return err
	}
	return c
}

// withLogSink runs a server with its logs queued in memory, so that a blocked or closed stderr cannot stall,
// suspend or kill it.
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
