package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/shard"
	"github.com/spf13/cobra"
)

// exitCodes documents the exit codes of package main.
var exitCodes = []struct {
	code    int
	meaning string
}{
	{0, "success"},
	{1, "general failure"},
	{2, "invalid usage"},
	{3, "the cluster is degraded, or a check found a problem"},
	{66, "no such lock, session, shard, node, region, pin or pattern"},
	{69, "cluster unreachable or without quorum"},
	{75, "lock not acquired: busy with --try, or --timeout expired (override with -E)"},
	{77, "permission denied or limit exceeded"},
	{78, "invalid configuration"},
	{80, "lock lost while held; any running command was stopped"},
	{125, "mortise failed before it could start the command"},
	{126, "command not executable"},
	{127, "command not found"},
}

// exitCodesHelp returns the help section that lists the given exit codes.
func exitCodesHelp(codes ...int) string {
	var b strings.Builder
	b.WriteString("\nExit codes other than 0, 1 and 2 (see 'mortise help exit-codes'):\n")
	for _, x := range exitCodes {
		if slices.Contains(codes, x.code) {
			fmt.Fprintf(&b, "  %-4d %s\n", x.code, x.meaning)
		}
	}
	return b.String()
}

func newNames() *cobra.Command {
	return &cobra.Command{Use: "names", Short: "Rules for lock names",
		Long: example("mortise lock run invoice/INV-55102 -- ./pay.sh") +
			fmt.Sprintf(`A lock name is 1 to %d bytes of UTF-8 without control characters. Names are
case-sensitive, and locks need not be created before use. By convention a name
starts with a resource type and a slash, so that 'mortise lock ls invoice/' lists
related locks. Quote names that contain spaces or shell metacharacters, and put --
before a name that starts with a dash.
`, shard.MaxName)}
}

func newExitCodes() *cobra.Command {
	var b strings.Builder
	b.WriteString(example("mortise lock run --try backup -- ./backup.sh; [ $? = 75 ] && echo busy") +
		"Exit codes of mortise:\n\n")
	for _, x := range exitCodes {
		fmt.Fprintf(&b, "  %-12d %s\n", x.code, x.meaning)
	}
	b.WriteString("  otherwise    the command's exit status, or 128 + n if signal n killed the command\n            " +
		"   or interrupted mortise before the command started\n" +
		"\n'lock run' and 'lock hold' exit with 1, not 75, if the lock is in use with an\nincompatible mode " +
		"(counted versus not counted) or a different permit limit.\n")
	return &cobra.Command{Use: "exit-codes", Short: "Exit codes of all commands", Long: b.String()}
}
