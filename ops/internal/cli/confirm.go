package cli

import (
	"bufio"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

var errNotConfirmed = errors.New("aborted; nothing was changed")

// confirm prints the description of a change and, unless --yes was given, prompts for confirmation.
func (a *app) confirm(cmd *cobra.Command, yes bool, description string) error {
	a.logf("%s", description)
	if yes {
		return nil
	}
	reply, err := a.prompt(cmd, "Continue? [y/N] ", "--yes")
	if err == nil && reply != "y" && reply != "yes" {
		return &Error{Kind: Failed, Err: errNotConfirmed}
	}
	return err
}

// prompt prints a question and returns the reply in lower case. If stdin is not a terminal, it returns a
// usage error that suggests the given flag instead.
func (a *app) prompt(cmd *cobra.Command, question, flag string) (string, error) {
	if _, err := unix.IoctlGetWinsize(int(a.In.Fd()), unix.TIOCGWINSZ); err != nil {
		return "", usagef("rerun with "+flag, "%s requires confirmation, but standard input is not a terminal",
			strings.TrimPrefix(cmd.CommandPath(), "mortise "))
	}
	_, _ = a.Err.Write([]byte(question))
	reply := make(chan string, 1)
	go func() { // a terminal read cannot be cancelled
		line, _ := bufio.NewReader(a.In).ReadString('\n')
		reply <- strings.ToLower(strings.TrimSpace(line))
	}()
	for {
		select {
		case s := <-reply:
			return s, nil
		case s := <-a.Signals:
			if code := signalExitCode(s); code != 0 {
				_, _ = a.Err.Write([]byte("\n")) // terminate the prompt's line
				return "", &Error{Kind: Interrupted, Code: code, Err: errNotConfirmed}
			}
		}
	}
}

// confirmDigits is the length of the cluster ID prefix that confirms an unsafe operation.
const confirmDigits = 8

// confirmCluster makes the user enter a prefix of the cluster ID, which guards against confirming out of
// habit. It prompts unless --cluster supplied the prefix. next is the command to suggest after a mismatch.
func (a *app) confirmCluster(cmd *cobra.Command, id, given, next string) error {
	digits := id[:min(confirmDigits, len(id))]
	if given == "" {
		var err error
		question := fmt.Sprintf("To accept the data loss, type the cluster ID prefix (%s): ", digits)
		if given, err = a.prompt(cmd, question, "--cluster "+digits); err != nil {
			return err
		}
	}
	if len(given) < len(digits) || !strings.HasPrefix(id, strings.ToLower(given)) {
		return &Error{
			Kind: Failed,
			Err:  fmt.Errorf("cluster ID mismatch (expected %s, got %q): %w", digits, given, errNotConfirmed),
			Next: next,
		}
	}
	return nil
}
