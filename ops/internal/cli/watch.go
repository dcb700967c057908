package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"
)

// watch repeats a listing, and prints its output whenever it changes.
func (a *App) watch(ctx context.Context, interval time.Duration, list func() error) error {
	out, last, reported := a.Out, "", ""
	defer func() { a.Out = out }()
	for {
		var now bytes.Buffer
		a.Out = &now
		err := list()
		if now.Len() > 0 && now.String() != last { // the status of an unavailable cluster comes with an error
			last = now.String()
			if _, err := fmt.Fprint(out, a.withTimestamp(now.Bytes())); err != nil {
				return err
			}
		}
		outage, _ := PendingIf(Is(err, Unreachable), err)
		switch {
		case Is(err, Interrupted):
			return nil
		case err != nil && outage == "":
			return err
		case err != nil && outage != reported:
			a.Logf("%s; retrying", outage)
		}
		reported = outage
		if a.Sleep(ctx, interval) != nil {
			return nil
		}
	}
}

// PrintUpdate is like Print, in the format of --watch.
func (a *App) PrintUpdate(v any, sections ...any) error {
	_, err := fmt.Fprint(a.Out, a.withTimestamp(a.format(v, sections)))
	return err
}

// withTimestamp adds the current time to output: as a line above a table, or as the "at" field of single-line JSON.
func (a *App) withTimestamp(shown []byte) string {
	var line bytes.Buffer
	if a.output != "json" || json.Compact(&line, shown) != nil {
		return time.Now().Format(time.TimeOnly) + "\n" + string(shown)
	}
	return fmt.Sprintf(`{"at":%q,%s`+"\n", time.Now().UTC().Format(time.RFC3339Nano),
		strings.TrimPrefix(line.String(), "{"))
}
