package cli

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// selectorRow is the documented JSON of a set of names: those that begin with
// prefix, less those that begin with one of excluded, by a part of their hashes.
type selectorRow struct {
	Prefix   string   `json:"prefix"`
	Excluded []string `json:"excluded"`
	// 16 hexadecimal digits each: JSON readers lose digits of such numbers.
	HashFirst string `json:"hash_first"`
	HashLast  string `json:"hash_last"`
}

func (s selectorRow) String() string {
	if s.HashFirst == s.HashLast {
		return "the one name whose hash is " + s.HashFirst
	}
	text := "names"
	if s.Prefix != "" {
		text += " that begin with " + strconv.Quote(s.Prefix)
	}
	if len(s.Excluded) > 0 {
		text += fmt.Sprintf(" less those that begin with %q", s.Excluded)
	}
	return text + " whose hash is " + s.HashFirst + " to " + s.HashLast
}

// spare is what is said of a shard that owns nothing.
const spare = "no names: it is a spare for the next split or pin"

func selectorRows(of []*placementv1.Selector) []selectorRow {
	rows := []selectorRow{}
	for _, o := range of {
		rows = append(rows, selectorRow{o.Prefix, append([]string{}, o.Excluded...), fmt.Sprintf("%016x", o.HashFirst), fmt.Sprintf("%016x", o.HashLast)})
	}
	return rows
}

// shardID reads a shard's number.
func shardID(text string) (uint32, error) {
	id, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return 0, usagef("mortise shard ls", "the shard must be a number; %q is not", text)
	}
	return uint32(id), nil
}

func newShardShow(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "show SHARD",
		Short: "Show a shard's names, replicas and changes",
		Long: example("mortise shard show 3") + `Shows which names the shard owns, each replica with how much of the log it has
applied, and whether its members are changing or names move (mortise operator ls says
how far). mortise shard map shows the names of all.
` + exits(66, 69),
		Args: exactArgs(1, "one shard id"),
	}
	a.reading(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		id, err := shardID(args[0])
		if err != nil {
			return err
		}
		st, err := a.clusterStatus(cmd.Context(), "shard show")
		if err != nil {
			return err
		}
		_, shards := view(st)
		i := slices.IndexFunc(shards, func(s shardRow) bool { return s.ID == id })
		if i < 0 {
			return &Error{Kind: NotFound, Err: fmt.Errorf("there is no shard %d", id), Next: "mortise shard ls"}
		}
		s, owns, changing, moving := shards[i], selectorRows(st.Map.Shards[i].Owns), uint64(0), migrationOf(st.Map, id)
		for _, o := range st.Map.Operators {
			if o.Shard == id {
				changing = o.Id
			}
		}
		if a.output == "json" {
			return a.printJSON(struct {
				shardRow
				Owns []selectorRow `json:"owns"`
				// 0: its members are not changing.
				Operator uint64 `json:"operator"`
				// 0: no names move from it or to it.
				Migration uint64 `json:"migration"`
			}{s, owns, changing, moving}, "  ")
		}
		about := []string{fmt.Sprintf("shard %d in region %s", id, strings.Join(s.regions(), ", ")), "no leader"}
		if s.Leader != "" {
			about = append(about[:1], s.Leader+" leads", plural(int(s.Holds), "hold"), plural(int(s.Waits), "waiter"), plural(int(s.Sessions), "session"))
		}
		if changing != 0 {
			about = append(about, fmt.Sprintf("operator %d changes its members", changing))
		}
		if moving != 0 {
			about = append(about, fmt.Sprintf("operator %d moves names from it or to it", moving))
		}
		fmt.Fprintln(a.Out, strings.Join(about, ", "))
		for _, o := range owns {
			fmt.Fprintln(a.Out, "owns "+o.String())
		}
		switch {
		case id == 0:
			fmt.Fprintln(a.Out, "is the meta shard: it holds the placement map")
		case len(owns) == 0:
			fmt.Fprintln(a.Out, "owns "+spare)
		}
		var table [][]string
		for _, r := range s.Replicas {
			applied := fmt.Sprint(r.Applied)
			if r.Role == unreachable {
				applied = "-"
			}
			table = append(table, []string{fmt.Sprint(r.Replica), r.Node, r.Region, orDash(r.Zone), strings.ToLower(r.Role),
				applied, orDash(r.Problem)})
		}
		return a.print(nil, "REPLICA NODE REGION ZONE ROLE APPLIED PROBLEM", table)
	}
	return a.watchable(c)
}
