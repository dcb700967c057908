package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/shard"
	"github.com/spf13/cobra"
)

// exitCodes documents the exit codes.
var exitCodes = []struct {
	code    Kind
	meaning string
}{
	{0, "success"},
	{Failed, "general failure"},
	{Usage, "invalid usage"},
	{Degraded, "the cluster is degraded, or a check found a problem"},
	{NotFound, "no such lock, reservation, session, shard, node, region, pin or pattern"},
	{Unreachable, "cluster unreachable or without quorum"},
	{NotAcquired, "lock not acquired: busy with --try, or --timeout expired (override with -E)"},
	{Denied, "permission denied or limit exceeded"},
	{BadConfig, "invalid configuration"},
	{LockLost, "lock lost while held; any running command was stopped"},
	{NotStarted, "mortise failed before it could start the command"},
	{CantExecute, "command not executable"},
	{NoCommand, "command not found"},
}

// ExitCodes returns the help section that lists the given exit codes.
func ExitCodes(codes ...Kind) string {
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
		Long: Example("mortise lock run invoice/INV-55102 -- ./pay.sh") +
			fmt.Sprintf(`A lock name is 1 to %d bytes of UTF-8 without control characters. Names are
case-sensitive, and locks need not be created before use. By convention a name
starts with a resource type and a slash, so that 'mortise lock ls invoice/' lists
related locks. Quote names that contain spaces or shell metacharacters, and put --
before a name that starts with a dash: 'mortise lock run -- -x -- true'.
`, shard.MaxName)}
}

func newExitCodes() *cobra.Command {
	var b strings.Builder
	b.WriteString(Example("mortise lock run --try backup -- ./backup.sh; [ $? = 75 ] && echo busy") +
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
