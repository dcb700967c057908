package admincmd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/teamfile"
	"github.com/spf13/cobra"
)

func newTeamExport(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "export DIRECTORY",
		Short: "Write the cluster's settings as team files",
		Long: cli.Example("mortise team export teams/") +
			`Writes one file for each team, and for each identity of the policy that has no team, to
a new or empty directory. The cluster is not changed.

A quota, limit, pin or pattern without an owner goes to the team whose names or clients
it governs. The remaining settings, the issuers and the deny list go to the first admin
of the cluster by name. Rules that reach outside a team's names are marked. An inactive
limit is omitted.
` + cli.ExitCodes(69, 77),
		Args: cli.ExactArgs(1, "one directory"),
	}
	c.ValidArgsFunction = cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs)
	return a.Query(c, func(ctx context.Context, args []string) error {
		dir := args[0]
		if entries, err := os.ReadDir(dir); len(entries) > 0 || err != nil && !errors.Is(err, fs.ErrNotExist) {
			return cli.Usagef("mortise team export --help", "%s must be a new or empty directory", dir)
		}
		m, err := a.teamsView(ctx)
		if err != nil {
			return err
		}
		teams, left := teamfile.Export(m)
		files, err := writeTeams(dir, teams)
		if err != nil {
			return fmt.Errorf("%s: %w", a.Op, err)
		}
		for _, k := range left {
			a.Logf("warning: the %v is in no file, because the policy has no admin to own it", k)
		}
		return a.Printf(cli.Object{"files": files}, "wrote %s to %s", cli.Plural(len(files), "team file"), dir)
	})
}

func writeTeams(dir string, teams []*teamfile.Team) (files []string, _ error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	taken := map[string]bool{}
	for _, t := range teams {
		text, err := t.YAML()
		if err != nil {
			return nil, err
		}
		// A hidden file would not count, and some file systems ignore case.
		name := t.Name
		for strings.HasPrefix(name, ".") || taken[strings.ToLower(name)] {
			name = "_" + name
		}
		taken[strings.ToLower(name)] = true
		files = append(files, filepath.Join(dir, name+".yaml"))
		if err := os.WriteFile(files[len(files)-1], []byte(text), 0o644); err != nil {
			return nil, err
		}
	}
	return files, nil
}
