package cli

import (
	"bufio"
	"errors"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

var errNotConfirmed = errors.New("nothing was changed")

// confirm shows what is about to happen and asks, unless yes. Without a
// terminal to ask at, it rejects.
func (a *app) confirm(cmd *cobra.Command, yes bool, plan string) error {
	a.sayf("%s", plan)
	if yes {
		return nil
	}
	answer, err := a.ask(cmd, "Go on? [y/N] ", "--yes")
	if err == nil && answer != "y" && answer != "yes" {
		return &Error{Kind: Failed, Err: errNotConfirmed}
	}
	return err
}

// ask returns what is typed at the terminal, in lower case. Without one it rejects
// and names the flag that answers instead.
func (a *app) ask(cmd *cobra.Command, question, flag string) (string, error) {
	if _, err := unix.IoctlGetWinsize(int(a.In.Fd()), unix.TIOCGWINSZ); err != nil {
		return "", usagef("the same with "+flag, "%s changes something and there is no terminal to ask at", cmd.CommandPath())
	}
	a.Err.Write([]byte(question))
	answer := make(chan string, 1)
	go func() { // nothing ends a read at a terminal but its end
		line, _ := bufio.NewReader(a.In).ReadString('\n')
		answer <- strings.ToLower(strings.TrimSpace(line))
	}()
	for {
		select {
		case s := <-answer:
			return s, nil
		case s := <-a.Signals:
			if code := ends(s); code != 0 {
				a.Err.Write([]byte("\n")) // the question has none
				return "", &Error{Kind: Interrupted, Code: code, Err: errNotConfirmed}
			}
		}
	}
}
