package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// migrationRow is the JSON output for a migration.
type migrationRow struct {
	// ID is drawn from the same sequence as operator IDs.
	ID uint64 `json:"id"`
	// Kind is split, merge, isolate or home.
	Kind      string        `json:"kind"`
	FromShard uint32        `json:"from_shard"`
	ToShard   uint32        `json:"to_shard"`
	Names     []selectorRow `json:"names"`
	// Actor is the requesting user, or empty for an automatic migration.
	Actor     string `json:"actor"`
	Reason    string `json:"reason"`
	StartedAt string `json:"started_at"`
	Step      string `json:"step"`
	// NamesMoved counts the locks that the source's current leader has migrated, out of an estimated
	// NamesTotal.
	NamesMoved uint64 `json:"names_moved"`
	NamesTotal uint64 `json:"names_found"`
	// CancelReason is empty unless the migration is being cancelled.
	CancelReason string `json:"cancel_reason"`
}

func (p placementState) migrations() []migrationRow {
	rows := []migrationRow{}
	for _, s := range p.PlacementStatusResponse.Migrations {
		h := s.Migration
		rows = append(rows, migrationRow{
			ID: h.Id, Kind: strings.ToLower(strings.TrimPrefix(h.Kind.String(), "MIGRATION_KIND_")),
			FromShard: h.FromShard, ToShard: h.ToShard, Names: selectorRows(h.Names), Actor: h.Actor,
			Reason: h.Reason, StartedAt: formatTime(h.StartedUnixMs), Step: s.Step, NamesMoved: s.NamesMoved,
			NamesTotal: s.Names, CancelReason: h.CancelReason,
		})
	}
	return rows
}

// cells returns a table row for operatorHeader.
func (h migrationRow) cells() []string {
	done := "-"
	if h.NamesTotal > 0 {
		done = fmt.Sprintf("%d%%", 100*min(h.NamesMoved, h.NamesTotal)/h.NamesTotal)
	}
	return changeCells(h.ID, h.FromShard, fmt.Sprintf("shard %d", h.FromShard), fmt.Sprintf("shard %d", h.ToShard),
		h.Actor, done, h.Step, h.Reason, h.CancelReason)
}

// migrationOf returns the ID of the migration from or to shard id, or 0.
func migrationOf(m *placementv1.Map, id uint32) uint64 {
	for _, h := range m.GetMigrations() {
		if h.FromShard == id || h.ToShard == id {
			return h.Id
		}
	}
	return 0
}

// migrationCommand holds the flags and logic shared by shard split, merge and isolate.
type migrationCommand struct {
	*app
	yes    bool
	reason string
	waitOptions
}

func (n *migrationCommand) add(c *cobra.Command) {
	n.outputFlags(c)
	c.Flags().StringVar(&n.reason, "reason", "", reasonUsage)
	c.Flags().BoolVar(&n.yes, "yes", false, yesUsage)
	n.waitOptions.add(c, "the migration has finished")
}

// shard parses a shard ID and looks it up in the placement map.
func (n *migrationCommand) shard(cmd *cobra.Command, op, number string) (*placementv1.Shard, error) {
	id, err := parseShardID(number)
	if err != nil {
		return nil, err
	}
	m, err := n.placementMap(cmd.Context(), op)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(m.Shards, func(s *placementv1.Shard) bool { return s.Id == id })
	if i < 0 {
		return nil, &Error{Kind: NotFound, Err: fmt.Errorf("shard %d not found", id), Next: "mortise shard ls"}
	}
	return m.Shards[i], nil
}

// migrationResult is the JSON output of shard split, merge and isolate.
type migrationResult struct {
	Operator  uint64 `json:"operator"`
	FromShard uint32 `json:"from_shard"`
	ToShard   uint32 `json:"to_shard"`
	Moved     bool   `json:"moved"`
}

// run has the user confirm the described change, starts the migration and, with --wait, waits for it to
// finish. next is the command to suggest if the request is rejected.
func (n *migrationCommand) run(
	cmd *cobra.Command, op, description, next string, q *placementv1.StartMigrationRequest,
) error {
	if err := n.confirm(cmd, n.yes, description); err != nil {
		return err
	}
	q.Actor, q.Reason = currentUser(), n.reason
	r, err := callPlacement(cmd.Context(), n.app, op, q, placementv1.PlacementServiceClient.StartMigration)
	if err != nil {
		return withHint(err, next)
	}
	h, moved := r.Migration, false
	if n.enabled() {
		p, err := n.waitForChanges(cmd.Context(), &n.waitOptions, op, func(c change) bool { return c.id == h.Id })
		if err != nil {
			return err
		}
		if p.sourceOwnsAny(h) {
			return &Error{
				Kind: Failed, Err: errors.New(op + ": migration incomplete: " + orDash(p.lastEvent(h.Id))),
				Next: "mortise shard balance history",
			}
		}
		moved = true
	}
	message := fmt.Sprintf("started operator %d: migrating locks from shard %d to shard %d",
		h.Id, h.FromShard, h.ToShard)
	if moved {
		message = fmt.Sprintf("migrated locks from shard %d to shard %d", h.FromShard, h.ToShard)
	}
	return n.printResult(migrationResult{Operator: h.Id, FromShard: h.FromShard, ToShard: h.ToShard, Moved: moved},
		message)
}

// sourceOwnsAny reports whether the source shard still owns any of the migration's names.
func (p placementState) sourceOwnsAny(h *placementv1.Migration) bool {
	for _, s := range p.Shards {
		for _, o := range placement.Selectors(s) {
			if s.Id == h.FromShard && slices.ContainsFunc(placement.DecodeSelectors(h.Names), o.Overlaps) {
				return true
			}
		}
	}
	return false
}
