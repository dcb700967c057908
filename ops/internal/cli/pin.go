package cli

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"github.com/spf13/cobra"
)

func newPin(a *app) *cobra.Command {
	c := group("pin", "See and choose in which region locks live", "look", `
		mortise pin ls
		mortise pin set ledger/ us --dry-run         # what would move, and how long it would pause
		mortise pin set ledger/ us --wait
		mortise pin suggest`,
		newPinLs(a), newPinSet(a), newPinRm(a), newPinSuggest(a), newPinPromote(a))
	c.Long += `
Every lock lives in one region: whoever asks for it there gets it within milliseconds,
others wait for one round trip more, and a region that is cut off goes on with its own
locks. A pin gives names that begin with a prefix a home; of several the longest counts,
so that "ledger/eu/" may be elsewhere than "ledger/". The prefix "" is always pinned: it
is the home of all other names.
`
	return c
}

// namesOfPrefix says in words which names a pin is about.
func namesOfPrefix(prefix string) string {
	if prefix == "" {
		return "names without another pin"
	}
	return "names that begin with " + strconv.Quote(prefix)
}

// typed is an argument as it must be typed in a shell.
func typed(s string) string {
	plain := func(r rune) bool {
		return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune("/._-:@%+,=", r)
	}
	switch {
	case s == "":
		return `""`
	case strings.IndexFunc(s, func(r rune) bool { return !plain(r) }) < 0:
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}

// checkPrefix rejects what no name begins with.
func checkPrefix(prefix string) error {
	if err := shard.ValidateName(prefix); prefix != "" && err != nil {
		return usagef("mortise help names", "a prefix follows the rule of names: %v", err)
	}
	return nil
}

// pinOf is the pin of exactly this prefix; nil: there is none.
func pinOf(m *placementv1.Map, prefix string) *placementv1.Pin {
	for _, p := range m.GetPins() {
		if p.Prefix == prefix {
			return p
		}
	}
	return nil
}

func noPin(prefix string) error {
	return &Error{Kind: NotFound, Err: fmt.Errorf("there is no pin of %s", typed(prefix)), Next: "mortise pin ls"}
}

// astray lists the shards whose names begin with a prefix and belong elsewhere, less
// those of longer pins.
func astray(m *placementv1.Map, prefix string) (ids []uint32) {
	pin := placement.PinOf(m, prefix)
	for _, x := range placement.AstrayAmong(m, shard.Selector{Prefix: prefix, HashLast: math.MaxUint64}) {
		if x.Pin == pin {
			ids = append(ids, x.Shard)
		}
	}
	return ids
}

// rehomingRow is the documented JSON of a changed pin.
type rehomingRow struct {
	Prefix string `json:"prefix"`
	// Where the names belong.
	Region string `json:"region"`
	// Nothing was changed.
	DryRun bool `json:"dry_run"`
	// What moves there: names in use, their holders and their waiters.
	Names uint64 `json:"names"`
	Holds uint64 `json:"holds"`
	Waits uint64 `json:"waits"`
	// Shards that give names away, and those of them that could not count them.
	FromShards      []uint32 `json:"from_shards"`
	UncountedShards []uint32 `json:"uncounted_shards"`
	// For how long a name that moves does not answer; 0: not known.
	PauseMS uint64 `json:"pause_ms"`
	// They are there: with --wait.
	Moved bool `json:"moved"`
}

// effect says in words what moves.
func (r rehomingRow) effect() string {
	uncounted := ""
	if len(r.UncountedShards) > 0 {
		uncounted = "\nnot counted, since nobody answered for them in time: names of " + shards(r.UncountedShards)
	}
	switch {
	case r.Names == 0 && len(r.FromShards) > 0 && len(r.UncountedShards) == len(r.FromShards):
		return "nobody answers for the names that have to be moved, in " + shards(r.FromShards) + ": they stay there until their region is back.\n" +
			"If it is lost for good, keep the pin, and see mortise pin promote"
	case r.Names == 0:
		return "no name is in use that has to be moved" + uncounted
	}
	pause := "for how long a name does not answer while it moves is not known"
	if r.PauseMS > 0 {
		pause = "a name does not answer for about " + ms(r.PauseMS) + " while it moves"
	}
	return fmt.Sprintf("to be moved: %s in use with %s and %s, from %s\n%s", plural(int(r.Names), "name"), plural(int(r.Holds), "holder"),
		plural(int(r.Waits), "waiter"), shards(r.FromShards), pause) + uncounted
}

// shards names some of them.
func shards(ids []uint32) string {
	if len(ids) == 1 {
		return fmt.Sprintf("shard %d", ids[0])
	}
	return "shards " + ranges(ids)
}

// pinChange is a command that changes where names belong.
type pinChange struct {
	*app
	yes, dryRun bool
	reason      string
	waiting
}

func (p *pinChange) add(c *cobra.Command) {
	p.reading(c)
	c.Flags().BoolVar(&p.dryRun, "dry-run", false, "change nothing, and say what would move")
	c.Flags().StringVar(&p.reason, "reason", "", "why, for those who read mortise pin ls")
	c.Flags().BoolVar(&p.yes, "yes", false, "do not ask; needed without a terminal")
	p.waiting.add(c, "all names are there")
	p.waiting.next = "mortise pin ls"
}

// carryOut says what moves, asks, and changes it. ask changes the pin, or only tells
// what would move; plan says what it is about.
func (p *pinChange) carryOut(cmd *cobra.Command, doing, plan, prefix, region string, ask func(dry bool) (*placementv1.Rehoming, error)) error {
	row := func(dry bool) (rehomingRow, error) {
		m, err := ask(dry)
		return rehomingRow{Prefix: prefix, Region: region, DryRun: dry, Names: m.GetNames(), Holds: m.GetHolds(), Waits: m.GetWaits(),
			FromShards: append([]uint32{}, m.GetFromShards()...), UncountedShards: append([]uint32{}, m.GetUncountedShards()...), PauseMS: m.GetPauseMs()}, orNext(err, "mortise pin ls")
	}
	r, err := row(true)
	if err != nil {
		return err
	}
	plan += "\n" + r.effect()
	if p.dryRun {
		if p.output == "json" {
			return p.printJSON(r, "  ")
		}
		_, err = fmt.Fprintf(p.Out, "%s\nto do it: the same without --dry-run\n", plan)
		return err
	}
	if err := p.confirm(cmd, p.yes, plan); err != nil {
		return err
	}
	if r, err = row(false); err != nil {
		return err
	}
	if p.on() {
		if err := p.untilHome(cmd.Context(), doing, prefix); err != nil {
			return err
		}
		r.Moved = true
	}
	if p.output == "json" {
		return p.printJSON(r, "  ")
	}
	sentence := fmt.Sprintf("%s belong to region %s; mortise pin ls shows what is still elsewhere", namesOfPrefix(prefix), region)
	if r.Moved || len(r.FromShards) == 0 {
		sentence = fmt.Sprintf("%s are in region %s", namesOfPrefix(prefix), region)
	}
	_, err = fmt.Fprintln(p.Out, sentence)
	return err
}

// untilHome waits until all names of the prefix are where they belong. What each shard
// does is told only of those that take long.
func (p *pinChange) untilHome(ctx context.Context, doing, prefix string) error {
	was, since := "", time.Time{}
	_, err := p.until(ctx, &p.waiting, doing, func(now placed) (bool, string) {
		left := astray(now.Map, prefix)
		text := "some names are still in " + shards(left)
		if text != was {
			was, since = text, time.Now()
		}
		for _, h := range now.migrations() {
			if time.Since(since) > stuckAfter && slices.Contains(left, h.FromShard) {
				text += fmt.Sprintf("; shard %d: %s", h.FromShard, h.Step)
			}
		}
		return len(left) == 0, text
	})
	return err
}

// pinned offers the prefixes that have a pin.
func (a *app) pinned(ctx context.Context, _ string) (all []string, err error) {
	m, err := a.placementMap(ctx, "pin ls")
	for _, p := range m.GetPins() {
		if p.Prefix != "" { // which no shell can complete
			all = append(all, p.Prefix)
		}
	}
	return all, err
}

// called offers the prefixes that are asked for.
func (a *app) called(ctx context.Context, _ string) (all []string, err error) {
	r, err := a.pins(ctx, "pin ls")
	for _, c := range r.GetCallers() {
		if c.Prefix != "" {
			all = append(all, c.Prefix)
		}
	}
	return all, err
}
