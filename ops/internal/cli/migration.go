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

// migrationRow is the documented JSON of names on their way from shard to shard.
type migrationRow struct {
	// Of the same count as the ids of operators.
	ID uint64 `json:"id"`
	// split, merge or isolate.
	Kind      string        `json:"kind"`
	FromShard uint32        `json:"from_shard"`
	ToShard   uint32        `json:"to_shard"`
	Names     []selectorRow `json:"names"`
	// Who asked for it; empty: the cluster itself.
	By        string `json:"by"`
	Reason    string `json:"reason"`
	StartedAt string `json:"started_at"`
	Step      string `json:"step"`
	// Names in use that have moved, and that were found when it began.
	NamesMoved uint64 `json:"names_moved"`
	NamesFound uint64 `json:"names_found"`
	// Why it is called off; empty: it is not.
	Cancel string `json:"cancel"`
}

func (p placed) migrations() []migrationRow {
	rows := []migrationRow{}
	for _, s := range p.PlacementStatusResponse.Migrations {
		h := s.Migration
		rows = append(rows, migrationRow{ID: h.Id, Kind: strings.ToLower(strings.TrimPrefix(h.Kind.String(), "MIGRATION_KIND_")), FromShard: h.FromShard, ToShard: h.ToShard,
			Names: selectorRows(h.Names), By: h.Actor, Reason: h.Reason, StartedAt: at(h.StartedUnixMs), Step: s.Step, NamesMoved: s.NamesMoved, NamesFound: s.Names, Cancel: h.CancelReason})
	}
	return rows
}

// cells are those of operatorHeader.
func (h migrationRow) cells() []string {
	done := "-"
	if h.NamesFound > 0 {
		done = fmt.Sprintf("%d%%", 100*min(h.NamesMoved, h.NamesFound)/h.NamesFound)
	}
	return changeCells(h.ID, h.FromShard, "names", fmt.Sprintf("shard %d", h.ToShard), h.By, done, h.Step, h.Reason, h.Cancel)
}

// migrationOf is the migration that a shard takes part in; 0: none.
func migrationOf(m *placementv1.Map, id uint32) uint64 {
	for _, h := range m.GetMigrations() {
		if h.FromShard == id || h.ToShard == id {
			return h.Id
		}
	}
	return 0
}

// namesMove is a command that moves names from shard to shard.
type namesMove struct {
	*app
	yes    bool
	reason string
	waiting
}

func (n *namesMove) add(c *cobra.Command) {
	n.reading(c)
	c.Flags().StringVar(&n.reason, "reason", "", "why, for those who read mortise shard balance history")
	c.Flags().BoolVar(&n.yes, "yes", false, "do not ask; needed without a terminal")
	n.waiting.add(c, "they have moved")
}

// shard finds a shard by its number.
func (n *namesMove) shard(cmd *cobra.Command, doing, number string) (*placementv1.Shard, error) {
	id, err := shardID(number)
	if err != nil {
		return nil, err
	}
	m, err := n.placementMap(cmd.Context(), doing)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(m.Shards, func(s *placementv1.Shard) bool { return s.Id == id })
	if i < 0 {
		return nil, &Error{Kind: NotFound, Err: fmt.Errorf("there is no shard %d", id), Next: "mortise shard ls"}
	}
	return m.Shards[i], nil
}

// begin asks for the move and, with --wait, waits for its end. plan says what is
// about to happen, next what to look at if it is rejected.
func (n *namesMove) begin(cmd *cobra.Command, doing, plan, next string, q *placementv1.StartMigrationRequest) error {
	if err := n.confirm(cmd, n.yes, plan); err != nil {
		return err
	}
	q.Actor, q.Reason = author(), n.reason
	r, err := placing(cmd.Context(), n.app, doing, q, placementv1.PlacementServiceClient.StartMigration)
	if err != nil {
		return orNext(err, next)
	}
	h, moved := r.Migration, false
	if n.on() {
		p, err := n.untilEnded(cmd.Context(), &n.waiting, doing, func(c change) bool { return c.id == h.Id })
		if err != nil {
			return err
		}
		if left := p.left(h); left {
			return &Error{Kind: Failed, Err: errors.New(doing + ": not all names were moved: " + orDash(p.lastWord(h.Id))), Next: "mortise shard balance history"}
		}
		moved = true
	}
	if n.output == "json" {
		return n.printJSON(map[string]any{"operator": h.Id, "from_shard": h.FromShard, "to_shard": h.ToShard, "moved": moved}, "  ")
	}
	sentence := fmt.Sprintf("operator %d moves them from shard %d to shard %d", h.Id, h.FromShard, h.ToShard)
	if moved {
		sentence = fmt.Sprintf("shard %d has the names that were to leave shard %d", h.ToShard, h.FromShard)
	}
	_, err = fmt.Fprintln(n.Out, sentence)
	return err
}

// left tells whether the source still owns something that was to move.
func (p placed) left(h *placementv1.Migration) bool {
	for _, s := range p.Shards {
		for _, o := range placement.Selectors(s) {
			if s.Id == h.FromShard && slices.ContainsFunc(placement.DecodeSelectors(h.Names), o.Overlaps) {
				return true
			}
		}
	}
	return false
}
