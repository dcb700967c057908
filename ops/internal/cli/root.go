package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/config"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// defaultEndpoint is a gateway's default gRPC address.
const defaultEndpoint = "127.0.0.1:7420"

// maxSuggestionDistance is the maximum edit distance of a command suggestion. Cobra does not inherit it, so every group
// sets it.
const maxSuggestionDistance = 2

// Env is the process environment of a command.
type Env struct {
	In       *os.File
	Out      io.Writer
	Err      io.Writer
	Environ  []string
	Signals  <-chan os.Signal
	Self     string // path of this executable, for starting child processes
	Version  string // if empty, the version in the Go build info is used
	openLock func(ctx context.Context, c mortise.Config) (lockSource, error)
}

func (e *Env) getenv(name string) string {
	for _, kv := range e.Environ {
		if v, ok := strings.CutPrefix(kv, name+"="); ok {
			return v
		}
	}
	return ""
}

// logf writes a diagnostic line to stderr.
func (e *Env) logf(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	if !strings.HasPrefix(text, "mortise ") { // avoid "mortise: mortise ..."
		text = "mortise: " + text
	}
	fmt.Fprintln(e.Err, text)
}

// app is the state that all commands share.
type app struct {
	*Env
	endpoints []string
	clusterID string // expected cluster; "" accepts any
	tls       tlsFlags
	tokenFile string
	output    string
	timeout   time.Duration
}

// Run executes one command line. A non-nil error is always an *Error.
func Run(ctx context.Context, env *Env, args []string) error {
	if env.openLock == nil {
		env.openLock = openSDK
	}
	root := newRoot(env)
	root.SetArgs(joinOptionalValues(args))
	root.SetOut(env.Out)
	root.SetErr(env.Err)
	root.SetIn(env.In)
	err := root.ExecuteContext(ctx)
	var cliErr *Error
	if err == nil || errors.As(err, &cliErr) {
		return err
	}
	// All other errors come from cobra's argument parsing.
	return &Error{Kind: Usage, Err: err, Next: "mortise help"}
}

func newRoot(env *Env) *cobra.Command {
	a := &app{Env: env}
	root := &cobra.Command{
		Use:   "mortise",
		Short: "A distributed lock service",
		Long: example(`
			mortise dev                                  # start a local cluster
			mortise lock run invoice/7 -- ./pay.sh       # run a command while holding a lock
			mortise lock ls`) +
			`Mortise is a distributed lock service. Every grant carries a fencing token, an
increasing number that lets a store reject writes from a stale holder.

Commands connect to --endpoints, $MORTISE_ENDPOINTS or ` + defaultEndpoint + `, in that
order of precedence. Durations require a unit: 500ms, 30s, 1h30m.
`,
		SilenceUsage:               true,
		SilenceErrors:              true,
		SuggestionsMinimumDistance: maxSuggestionDistance,
		RunE:                       groupOnly,
		Args:                       cobra.ArbitraryArgs,
	}
	f := root.PersistentFlags()
	f.StringSliceVar(&a.endpoints, "endpoints", nil,
		"comma-separated gateway addresses (default $MORTISE_ENDPOINTS or "+
			defaultEndpoint+")")
	f.StringVar(&a.clusterID, "cluster-id", "", "use only gateways of this cluster (default $MORTISE_CLUSTER_ID)")
	a.tls.register(f)
	f.StringVar(&a.tokenFile, "auth-token-file", "",
		"bearer token (default $MORTISE_AUTH_TOKEN_FILE or $MORTISE_AUTH_TOKEN)")
	_ = cobra.MarkFlagFilename(f, "auth-token-file") // fails only for unknown flags
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error { return a.prepare(cmd) }
	root.SetFlagErrorFunc(flagError)
	root.AddGroup(
		&cobra.Group{ID: "use", Title: "Locks:"},
		&cobra.Group{ID: "admin", Title: "Cluster administration:"},
		&cobra.Group{ID: "run", Title: "Running a cluster:"},
	)
	root.AddCommand(
		newLock(a), newSession(a),
		newCluster(a), newNode(a), newShard(a), newPin(a), newStrictOnly(a), newPolicy(a), newQuota(a),
		newRegion(a),
		newOperator(a), newHot(a), newDebug(a),
		newDev(a), newServer(a), newCert(a), newKey(a), newRecover(a), newBench(a),
		newVersion(a), newExitCodes(), newNames(),
	)
	root.Version = a.build().Version
	root.SetVersionTemplate("mortise {{.Version}}\n")
	root.InitDefaultVersionFlag()
	root.Flags().Lookup("version").Usage = "show the version of this program"
	root.InitDefaultCompletionCmd()
	root.CompletionOptions.SetDefaultShellCompDirective(cobra.ShellCompDirectiveNoFileComp)
	root.InitDefaultHelpCmd()
	customizeBuiltins(root)
	return root
}

// prepare resolves and validates the flags that all commands share.
func (a *app) prepare(cmd *cobra.Command) error {
	if cmd.CommandPath() != "mortise server run" { // a server reloads on HUP, also under nohup
		keepIgnored(syscall.SIGHUP)
	}
	for _, kv := range a.Environ {
		name, _, _ := strings.Cut(kv, "=")
		if near := config.Misspelt(name, clientVariables...); near != "" {
			a.logf("ignoring unknown environment variable %s; did you mean %s?", name, near)
		}
	}
	from := "--endpoints"
	if len(a.endpoints) == 0 && cmd.Flags().Changed("endpoints") {
		return usagef(cmd.CommandPath()+" --endpoints "+defaultEndpoint,
			"--endpoints is empty; omit it to use $MORTISE_ENDPOINTS or %s", defaultEndpoint)
	}
	if len(a.endpoints) == 0 {
		a.endpoints, from = splitList(a.getenv("MORTISE_ENDPOINTS")), "MORTISE_ENDPOINTS"
	}
	if len(a.endpoints) == 0 {
		a.endpoints = []string{defaultEndpoint}
	}
	for _, e := range a.endpoints {
		if !isHostPort(e) {
			return usagef(cmd.CommandPath()+" --endpoints "+defaultEndpoint,
				"%s must be host:port, separated by commas, got %q", from, e)
		}
	}
	from, explicit := "--cluster-id", cmd.Flags().Changed("cluster-id")
	if !explicit {
		a.clusterID, from = a.getenv("MORTISE_CLUSTER_ID"), "MORTISE_CLUSTER_ID"
	}
	if err := lockv1.ValidateClusterID(a.clusterID); err != nil && (explicit || a.clusterID != "") {
		return usagef("mortise cluster status, without "+from, "%s %v", from, err)
	}
	if cmd.Flags().Lookup("output") != nil && a.output != "table" && a.output != "json" {
		return usagef(cmd.CommandPath()+" -o json", "-o must be table or json, got %q", a.output)
	}
	if cmd.Flags().Lookup("request-timeout") != nil && a.timeout <= 0 {
		return usagef(cmd.CommandPath()+" --request-timeout 10s", "--request-timeout must be positive, got %v",
			a.timeout)
	}
	return a.tls.resolve(cmd.Flags(), a.getenv)
}

// customizeBuiltins gives cobra's built-in help and completion commands the style and error handling of the other
// commands.
func customizeBuiltins(root *cobra.Command) {
	// Groups have a RunE only to report unknown subcommands, so hide their own usage line.
	root.SetUsageTemplate(strings.Replace(root.UsageTemplate(),
		"{{if .Runnable}}", "{{if and .Runnable (not .HasAvailableSubCommands)}}", 1))
	for _, c := range root.Commands() {
		switch c.Name() {
		case "help":
			c.Run, c.RunE = nil, func(cmd *cobra.Command, args []string) error {
				about, rest, err := root.Find(args)
				if err != nil || len(rest) > 0 {
					return groupOnly(about, rest)
				}
				about.InitDefaultHelpFlag()
				return about.Help()
			}
			c.Short = "Show help for a command"
			c.Long = example("mortise help lock run") +
				`Shows help for a command, like --help. See also 'mortise help exit-codes' and
'mortise help names'.
`
		case "completion":
			c.Short = "Generate a shell completion script"
			c.Long = example("source <(mortise completion bash)") +
				`Generates a completion script for the given shell. See each subcommand's help for
installation instructions.
`
			c.RunE, c.Args, c.ValidArgs = groupOnly, cobra.ArbitraryArgs, nil
			c.SuggestionsMinimumDistance = maxSuggestionDistance
			for _, shell := range c.Commands() {
				shell.Short = "Generate the completion script for " + shell.Name()
			}
		}
	}
}

// flagError converts a flag parsing error to a usage error that describes the expected format.
func flagError(cmd *cobra.Command, err error) error {
	var bad *pflag.InvalidValueError
	if errors.As(err, &bad) {
		takes, name := "", "--"+bad.GetFlag().Name
		if short := bad.GetFlag().Shorthand; short != "" {
			name = "-" + short + ", " + name
		}
		switch bad.GetFlag().Value.Type() {
		case "duration":
			takes = "a duration such as 500ms, 30s or 1h30m"
			if _, ok := bad.GetFlag().Value.(*waitTime); ok {
				takes += ", and not negative"
			}
		case "int":
			takes = "an integer"
		case "uint32", "uint64":
			takes = "a non-negative integer"
		}
		if takes != "" {
			err = fmt.Errorf("%s must be %s, got %q", name, takes, bad.GetValue())
		}
	}
	return &Error{Kind: Usage, Err: err, Next: cmd.CommandPath() + " --help"}
}

// groupOnly is the RunE of a command group. It prints help or reports an unknown subcommand.
func groupOnly(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return cmd.Help()
	}
	next := cmd.CommandPath() + " --help"
	if s := cmd.SuggestionsFor(args[0]); len(s) > 0 {
		next = cmd.CommandPath() + " " + strings.Join(s, ", or "+cmd.CommandPath()+" ")
	}
	return usagef(next, "%s has no command %q", cmd.CommandPath(), args[0])
}

// group returns a command that only contains subcommands.
func group(use, short, id, examples string, children ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{
		Use: use, Short: short, Long: example(examples) + short + ".\n", GroupID: id, RunE: groupOnly,
		Args: cobra.ArbitraryArgs, SuggestionsMinimumDistance: maxSuggestionDistance,
	}
	c.AddCommand(children...)
	return c
}

// outputFlags registers --output and --request-timeout.
func (a *app) outputFlags(c *cobra.Command) *cobra.Command {
	c.Flags().StringVarP(&a.output, "output", "o", "table", "output format: table or json")
	return a.requestFlags(c)
}

// requestFlags registers --request-timeout.
func (a *app) requestFlags(c *cobra.Command) *cobra.Command {
	c.Flags().DurationVar(&a.timeout, "request-timeout", 10*time.Second, "timeout for each request")
	return c
}

// example formats the Examples section that begins a help text.
func example(text string) string {
	var b strings.Builder
	b.WriteString("Examples:\n")
	for line := range strings.SplitSeq(strings.Trim(text, "\n"), "\n") {
		b.WriteString("  " + strings.TrimLeft(line, "\t") + "\n")
	}
	return b.String() + "\n"
}

func splitList(text string) []string {
	var out []string
	for s := range strings.SplitSeq(text, ",") {
		if s = strings.TrimSpace(s); s != "" {
			out = append(out, s)
		}
	}
	return out
}

// exactArgs is like cobra.ExactArgs, but returns a usage error that describes the expected arguments.
func exactArgs(n int, description string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) != n {
			return usagef(cmd.CommandPath()+" --help", "%s takes %s, got %s", cmd.CommandPath(), description,
				plural(len(args), "argument"))
		}
		return nil
	}
}

// Descriptions of flags that several commands share.
const (
	yesUsage      = "skip the confirmation prompt; required without a terminal"
	reasonUsage   = "reason, recorded in the balancer's history"
	shardsUsage   = "lock shards per region, 1 to 4096 (default 2 per node, at least 4)"
	replicasUsage = "replicas per lock shard where nodes and zones allow, 3 or 5 (default 5)"
)
