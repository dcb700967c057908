package cli

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"github.com/spf13/cobra"
)

func newPin(a *app) *cobra.Command {
	c := group("pin", "Manage the home regions of locks", "admin", `
		mortise pin ls
		mortise pin set ledger/ us --dry-run         # preview the migration
		mortise pin set ledger/ us --wait
		mortise pin suggest`,
		newPinLs(a), newPinSet(a), newPinRm(a), newPinSuggest(a), newPinPromote(a))
	c.Long += `
Every lock is stored in one region. Clients in other regions pay an extra round
trip, and a partitioned region keeps serving its own locks. A pin assigns a home
region to a name prefix. The longest matching prefix wins, so "ledger/eu/" can have
a different home than "ledger/". The pin for "" always exists and is the default.
`
	return c
}

// describePrefix describes the locks that a pin covers.
func describePrefix(prefix string) string {
	if prefix == "" {
		return "locks that match no other pin"
	}
	return "locks with prefix " + strconv.Quote(prefix)
}

// checkPrefix accepts the empty prefix and any valid lock name.
func checkPrefix(prefix string) error {
	if err := shard.ValidateName(prefix); prefix != "" && err != nil {
		return usagef("mortise help names", "invalid prefix: %v", err)
	}
	return nil
}

// pinOf returns the pin with exactly this prefix, or nil.
func pinOf(m *placementv1.Map, prefix string) *placementv1.Pin {
	for _, p := range m.GetPins() {
		if p.Prefix == prefix {
			return p
		}
	}
	return nil
}

func noPin(prefix string) error {
	return &Error{Kind: NotFound, Err: fmt.Errorf("no pin for prefix %s", shellQuote(prefix)), Next: "mortise pin ls"}
}

// blockedError explains why the names of a blocked pin are not migrating.
func blockedError(p *placementv1.Pin) error {
	return &Error{
		Kind: Failed,
		Err:  fmt.Errorf("%s do not fit in region %s: %s", describePrefix(p.Prefix), p.Region, p.BlockedReason),
		Next: "make room there, then retry with mortise pin set " + shellQuote(p.Prefix) + " " + p.Region,
	}
}

// misplacedShards returns the shards that own names with the prefix outside their home region. Names covered by a
// longer pin are ignored.
func misplacedShards(m *placementv1.Map, prefix string) (ids []uint32) {
	pin := placement.PinOf(m, prefix)
	for _, x := range placement.MisplacedAmong(m, shard.Selector{Prefix: prefix, HashLast: math.MaxUint64}) {
		if x.Pin == pin {
			ids = append(ids, x.Shard)
		}
	}
	return ids
}

// rehomingRow is the JSON output of pin set and pin rm.
type rehomingRow struct {
	Prefix string `json:"prefix"`
	// Region is the new home region.
	Region string `json:"region"`
	DryRun bool   `json:"dry_run"`
	// Names, Holds and Waits count the state to migrate.
	Names uint64 `json:"names"`
	Holds uint64 `json:"holds"`
	Waits uint64 `json:"waits"`
	// FromShards are the source shards. UncountedShards are those missing from the counts because they did
	// not respond.
	FromShards      []uint32 `json:"from_shards"`
	UncountedShards []uint32 `json:"uncounted_shards"`
	// PauseMS estimates how long each lock is unavailable during its migration; 0 if unknown.
	PauseMS uint64 `json:"pause_ms"`
	// Moved is true if --wait saw the migration finish.
	Moved bool `json:"moved"`
}

// effect describes the migration that the pin change causes.
func (r rehomingRow) effect() string {
	uncounted := ""
	if len(r.UncountedShards) > 0 {
		uncounted = "\nnot counted (no response): " + formatShards(r.UncountedShards)
	}
	switch {
	case r.Names == 0 && len(r.FromShards) > 0 && len(r.UncountedShards) == len(r.FromShards):
		return "no response from " + formatShards(r.FromShards) +
			"; the locks cannot migrate until their region is reachable.\n" +
			"If the region is permanently lost, leave the pin unchanged and see 'mortise pin promote'"
	case r.Names == 0:
		return "no locks in use need to migrate" + uncounted
	}
	pause := "estimated pause per lock: unknown"
	if r.PauseMS > 0 {
		pause = "estimated pause per lock: " + formatMillis(r.PauseMS)
	}
	return fmt.Sprintf("to migrate: %s with %s and %s, from %s\n%s",
		plural(int(r.Names), "lock"), plural(int(r.Holds), "holder"),
		plural(int(r.Waits), "waiter"), formatShards(r.FromShards), pause) + uncounted
}

// pinCommand holds the flags and logic shared by pin set and pin rm.
type pinCommand struct {
	*app
	yes, dryRun bool
	reason      string
	waitOptions
}

func (p *pinCommand) add(c *cobra.Command) {
	p.outputFlags(c)
	c.Flags().BoolVar(&p.dryRun, "dry-run", false, "preview the migration without changing anything")
	c.Flags().StringVar(&p.reason, "reason", "", "reason, shown in 'mortise pin ls'")
	c.Flags().BoolVar(&p.yes, "yes", false, yesUsage)
	p.waitOptions.add(c, "all locks have migrated")
	p.waitOptions.next = "mortise pin ls"
}

// run previews the described pin change with a dry run, asks for confirmation, and applies it. send issues
// the RPC.
func (p *pinCommand) run(
	cmd *cobra.Command, op, description, prefix, region string, send func(dry bool) (*placementv1.Rehoming, error),
) error {
	row := func(dry bool) (rehomingRow, error) {
		m, err := send(dry)
		return rehomingRow{
			Prefix: prefix, Region: region, DryRun: dry, Names: m.GetNames(), Holds: m.GetHolds(),
			Waits: m.GetWaits(), FromShards: append([]uint32{}, m.GetFromShards()...),
			UncountedShards: append([]uint32{}, m.GetUncountedShards()...), PauseMS: m.GetPauseMs(),
		}, withHint(err, "mortise pin ls")
	}
	r, err := row(true)
	if err != nil {
		return err
	}
	description += "\n" + r.effect()
	if p.dryRun {
		return p.printResult(r, description+"\ndry run: nothing was changed")
	}
	if err := p.confirm(cmd, p.yes, description); err != nil {
		return err
	}
	if r, err = row(false); err != nil {
		return err
	}
	if p.enabled() {
		if err := p.waitMigrated(cmd.Context(), op, prefix); err != nil {
			return err
		}
		r.Moved = true
	}
	message := fmt.Sprintf("%s are migrating to region %s; see 'mortise pin ls' for progress",
		describePrefix(prefix), region)
	if r.Moved || len(r.FromShards) == 0 {
		message = fmt.Sprintf("%s are in region %s", describePrefix(prefix), region)
	}
	return p.printResult(r, message)
}

// waitMigrated waits until all names with the prefix are in their home region. It reports each migration's step
// only if progress stalls.
func (p *pinCommand) waitMigrated(ctx context.Context, op, prefix string) error {
	previous, since := "", time.Time{}
	last, err := p.waitFor(ctx, &p.waitOptions, op, func(now placementState) (bool, string) {
		left := misplacedShards(now.Map, prefix)
		text := "locks remain on " + formatShards(left)
		if text != previous {
			previous, since = text, time.Now()
		}
		for _, h := range now.migrations() {
			if time.Since(since) > stallThreshold && slices.Contains(left, h.FromShard) {
				text += fmt.Sprintf("; shard %d: %s", h.FromShard, h.Step)
			}
		}
		return len(left) == 0 || placement.PinOf(now.Map, prefix).GetBlockedReason() != "", text
	})
	if err == nil && len(misplacedShards(last.Map, prefix)) > 0 {
		return blockedError(placement.PinOf(last.Map, prefix))
	}
	return err
}

// pinnedPrefixes completes prefixes that have a pin.
func (a *app) pinnedPrefixes(ctx context.Context, _ string) (all []string, err error) {
	m, err := a.visibleMap(ctx, "pin ls")
	for _, p := range m.GetPins() {
		if p.Prefix != "" { // shells cannot complete an empty word
			all = append(all, p.Prefix)
		}
	}
	return all, err
}

// activePrefixes completes prefixes with recent acquires.
func (a *app) activePrefixes(ctx context.Context, _ string) (all []string, err error) {
	r, err := a.pins(ctx, "pin ls")
	for _, c := range r.GetCallers() {
		if c.Prefix != "" {
			all = append(all, c.Prefix)
		}
	}
	return all, err
}
