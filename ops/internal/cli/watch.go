package cli

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
)

// watchable adds --watch, which reruns the command and prints its output whenever it changes. It wraps
// c.RunE, which must already be set.
func (a *app) watchable(c *cobra.Command) *cobra.Command {
	var interval time.Duration
	c.Flags().DurationVarP(&interval, "watch", "w", 0, "poll at this interval and print the output whenever it changes")
	c.Flags().Lookup("watch").NoOptDefVal = "2s"
	once := c.RunE
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if !cmd.Flags().Changed("watch") {
			return once(cmd, args)
		}
		if interval < 100*time.Millisecond {
			return usagef(cmd.CommandPath()+" --watch 2s", "--watch must be at least 100ms, got %v", interval)
		}
		out, last, reported := a.Out, "", ""
		defer func() { a.Out = out }()
		for {
			var now bytes.Buffer
			a.Out = &now
			err := once(cmd, args)
			cliErr, failed := errors.AsType[*Error](err)
			switch {
			case failed && cliErr.Kind == Interrupted:
				return nil
			case failed && cliErr.Kind == Unreachable:
				if text := cliErr.Err.Error(); text != reported {
					reported = text
					a.logf("%s; retrying", text)
				}
			case err != nil:
				return err
			case now.String() != last:
				last, reported = now.String(), ""
				if _, err := fmt.Fprint(out, a.withTimestamp(now.Bytes())); err != nil {
					return err
				}
			}
			if a.sleep(cmd.Context(), interval) != nil {
				return nil
			}
		}
	}
	return c
}

// withTimestamp adds the current time to output: as a line above a table, or as the "at" field of single-line JSON.
func (a *app) withTimestamp(shown []byte) string {
	var line bytes.Buffer
	if a.output != "json" || json.Compact(&line, shown) != nil {
		return time.Now().Format(time.TimeOnly) + "\n" + string(shown)
	}
	return fmt.Sprintf(`{"at":%q,%s`+"\n", time.Now().UTC().Format(time.RFC3339Nano),
		strings.TrimPrefix(line.String(), "{"))
}
