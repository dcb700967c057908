package cli

import (
	"bufio"
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"
)

var errNotConfirmed = errors.New("aborted; nothing was changed")

// Confirm prints the description of a change and, unless --yes was given, prompts for confirmation.
func (a *App) Confirm(format string, args ...any) error {
	a.Logf(format, args...)
	if a.yes {
		return nil
	}
	reply, err := a.prompt("Continue? [y/N] ", "--yes")
	if err == nil && reply != "y" && reply != "yes" {
		return errNotConfirmed
	}
	return err
}

// prompt prints a question and returns the reply in lower case. If stdin is not a terminal, it returns a
// usage error that suggests the given flag instead.
func (a *App) prompt(question, flag string) (string, error) {
	if _, err := unix.IoctlGetWinsize(int(a.In.Fd()), unix.TIOCGWINSZ); err != nil {
		return "", Usagef("rerun with "+flag, "%s requires confirmation, but standard input is not a terminal",
			strings.TrimPrefix(a.cmd.CommandPath(), "mortise "))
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

// ConfirmDataLoss is like Confirm, and then makes the user enter a prefix of the cluster ID, which guards against
// confirming out of habit. It prompts unless --cluster supplied the prefix. next is the command to suggest after a
// mismatch.
func (a *App) ConfirmDataLoss(warning, id, next string) (err error) {
	if err := a.Confirm("%s", warning); err != nil {
		return err
	}
	digits, given := id[:min(confirmDigits, len(id))], Keyword(a.confirmed)
	if given == "" {
		question := fmt.Sprintf("To accept the data loss, type the cluster ID prefix (%s): ", digits)
		if given, err = a.prompt(question, "--cluster "+digits); err != nil {
			return err
		}
	}
	if len(given) < len(digits) || !strings.HasPrefix(id, given) {
		return Failf(next, "cluster ID mismatch (expected %s, got %q): %w", digits, given, errNotConfirmed)
	}
	return nil
}
