package servercmd

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"

	"github.com/mortise-lock/mortise/internal/atomicfile"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/spf13/cobra"
)

func newKey(a app) *cobra.Command {
	return cli.Group("key", "Create and rotate the cluster key", "run", `
		mortise key create cluster.key
		mortise key add cluster.key                       # then copy the file to all servers
		mortise key use cluster.key 5d41402abc4b2a76      # copy it again
		mortise key remove cluster.key 7c211433f0207159   # after 15 minutes; copy it again`,
		newKeyCreate(a), newKeyAdd(a), newKeyUse(a), newKeyRemove(a), newKeyLs(a))
}

func newKeyCreate(a app) *cobra.Command {
	return &cobra.Command{
		Use:   "create FILE",
		Short: "Create a key file",
		Long: cli.Example("mortise key create cluster.key") +
			`Writes a new random key, for the setting cluster_key_file. All nodes and gateways
of a cluster need the same file. An existing file is never replaced.
` + cli.ExitCodes(78),
		Args: cli.ExactArgs(1, "a file"), ValidArgsFunction: completeKeyFile,
		RunE: func(_ *cobra.Command, args []string) error {
			keys := clusterkey.Keys{clusterkey.Generate(clusterkey.Primary)}
			err := cli.CreateSecret(args[0], keys.Encode())
			if errors.Is(err, os.ErrExist) {
				return cli.Failf("mortise key add "+args[0], "%s already exists", args[0])
			}
			if err != nil {
				return err
			}
			return a.printKeys(keys)
		},
	}
}

func newKeyAdd(a app) *cobra.Command {
	return &cobra.Command{
		Use:   "add FILE",
		Short: "Add a new key (step 1 of a rotation)",
		Long: cli.Example("mortise key add cluster.key") +
			`Adds a random key in the role staged: servers accept it, but do not use it yet. Copy
the file to all servers before 'mortise key use'. They reload it within a second,
and list their keys in the metric mortise_key_info.
` + cli.ExitCodes(78),
		Args: cli.ExactArgs(1, "a file"), ValidArgsFunction: completeKeyFile,
		RunE: func(_ *cobra.Command, args []string) error {
			return a.editKeys(args[0], func(keys clusterkey.Keys) (clusterkey.Keys, error) {
				keys = append(keys, clusterkey.Generate(clusterkey.Staged))
				return keys, keys.Validate()
			})
		},
	}
}

func newKeyUse(a app) *cobra.Command {
	return &cobra.Command{
		Use:   "use FILE ID",
		Short: "Make a key primary (step 2 of a rotation)",
		Long: cli.Example("mortise key use cluster.key 5d41402abc4b2a76") +
			`Makes servers encrypt gossip and sign session tokens with this key, and retires the
previous one. Gateways then give their clients new session tokens. Copy the file to
all servers.
` + cli.ExitCodes(78),
		Args: cli.ExactArgs(2, "a file and a key ID"), ValidArgsFunction: completeKeyFile,
		RunE: func(_ *cobra.Command, args []string) error {
			return a.editKeys(args[0], func(keys clusterkey.Keys) (clusterkey.Keys, error) {
				return keys.Use(cli.Keyword(args[1]))
			})
		},
	}
}

func newKeyRemove(a app) *cobra.Command {
	return &cobra.Command{
		Use:   "remove FILE ID",
		Short: "Remove a key (step 3 of a rotation)",
		Long: cli.Example("mortise key remove cluster.key 7c211433f0207159") +
			`Removes a key that is not primary. Session tokens that it signed become invalid, so
first wait until 'mortise key use' has been in effect on all servers for longer than
the longest session TTL and the longest unary acquire. Copy the file to all servers.
` + cli.ExitCodes(78),
		Args: cli.ExactArgs(2, "a file and a key ID"), ValidArgsFunction: completeKeyFile,
		RunE: func(_ *cobra.Command, args []string) error {
			return a.editKeys(args[0], func(keys clusterkey.Keys) (clusterkey.Keys, error) {
				return keys.Remove(cli.Keyword(args[1]))
			})
		},
	}
}

func newKeyLs(a app) *cobra.Command {
	return &cobra.Command{
		Use:   "ls FILE",
		Short: "List the keys in a key file",
		Long: cli.Example("mortise key ls cluster.key") +
			"Lists the ID and role of each key. An ID does not reveal its key.\n" + cli.ExitCodes(78),
		Args: cli.ExactArgs(1, "a file"), ValidArgsFunction: completeKeyFile,
		RunE: func(_ *cobra.Command, args []string) error {
			keys, err := config.ReadKeyFile(args[0])
			if err != nil {
				return &cli.Error{Kind: cli.BadConfig, Err: err}
			}
			return a.printKeys(keys)
		},
	}
}

func completeKeyFile(*cobra.Command, []string, string) ([]cobra.Completion, cobra.ShellCompDirective) {
	return nil, cobra.ShellCompDirectiveDefault
}

// editKeys replaces a key file atomically and prints the result.
func (a app) editKeys(file string, edit func(clusterkey.Keys) (clusterkey.Keys, error)) error {
	defer lockDir(filepath.Dir(file))()
	keys, err := config.ReadKeyFile(file)
	if err != nil {
		return &cli.Error{Kind: cli.BadConfig, Err: err}
	}
	if keys, err = edit(keys); err != nil {
		return cli.Failf("mortise key ls "+file, "%w", err)
	}
	if file, err = filepath.EvalSymlinks(file); err == nil {
		err = atomicfile.Write(file, keys.Encode(), 0o600)
	}
	if err != nil {
		return err
	}
	return a.printKeys(keys)
}

// lockDir serializes the commands that read and then replace files in a directory. It does nothing if the directory
// cannot be locked: the command then reports the error, or the file system has no locks.
func lockDir(dir string) (unlock func()) {
	f, err := os.Open(dir)
	if err != nil {
		return func() {}
	}
	_ = syscall.Flock(int(f.Fd()), syscall.LOCK_EX)
	return func() { _ = f.Close() }
}

func (a app) printKeys(keys clusterkey.Keys) error {
	t := cli.NewTable("ID ROLE")
	for _, k := range keys {
		t.Add(k.ID, k.Role)
	}
	return a.Print(nil, t)
}
