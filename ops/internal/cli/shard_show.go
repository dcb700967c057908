package cli

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// selectorRow is the JSON output for a selector: the names with Prefix, without any Excluded prefix, whose
// hash is in [HashFirst, HashLast].
type selectorRow struct {
	Prefix   string   `json:"prefix"`
	Excluded []string `json:"excluded"`
	// Hashes are 16 hexadecimal digits, because many JSON parsers round 64-bit numbers.
	HashFirst string `json:"hash_first"`
	HashLast  string `json:"hash_last"`
}

func (s selectorRow) String() string {
	if s.HashFirst == s.HashLast {
		return "one isolated lock, hash " + s.HashFirst
	}
	text := "hashes " + s.HashFirst + " to " + s.HashLast
	if s.Prefix != "" {
		text += ", prefix " + strconv.Quote(s.Prefix)
	}
	if len(s.Excluded) > 0 {
		text += fmt.Sprintf(", excluding prefixes %q", s.Excluded)
	}
	return text
}

// spareShardText describes a shard that owns no names.
const spareShardText = "no locks (spare shard)"

func selectorRows(of []*placementv1.Selector) []selectorRow {
	rows := []selectorRow{}
	for _, o := range of {
		rows = append(rows, selectorRow{
			o.Prefix, append([]string{}, o.Excluded...), fmt.Sprintf("%016x", o.HashFirst),
			fmt.Sprintf("%016x", o.HashLast),
		})
	}
	return rows
}

// parseShardID parses a shard ID argument.
func parseShardID(text string) (uint32, error) {
	id, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return 0, usagef("mortise shard ls", "the shard must be a number, got %q", text)
	}
	return uint32(id), nil
}

func newShardShow(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "show SHARD",
		Short: "Show details of a shard",
		Long: example("mortise shard show 3") +
			`Shows the lock names that the shard owns, its replicas with their applied Raft
indexes, and any running operator. See 'mortise operator ls' for progress, and
'mortise shard map' for all shards.
` + exitCodesHelp(66, 69),
		Args: exactArgs(1, "one shard ID"),
	}
	a.outputFlags(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		id, err := parseShardID(args[0])
		if err != nil {
			return err
		}
		st, err := a.clusterStatus(cmd.Context(), "shard show")
		if err != nil {
			return err
		}
		_, shards := statusRows(st)
		i := slices.IndexFunc(shards, func(s shardRow) bool { return s.ID == id })
		if i < 0 {
			return &Error{Kind: NotFound, Err: fmt.Errorf("shard %d not found", id), Next: "mortise shard ls"}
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
				// Operator and Migration are the IDs of the shard's running changes, or 0.
				Operator  uint64 `json:"operator"`
				Migration uint64 `json:"migration"`
			}{s, owns, changing, moving}, "  ")
		}
		about := []string{fmt.Sprintf("shard %d in region %s", id, formatList(s.regions())), "no leader"}
		if s.Leader != "" {
			about = append(about[:1], "leader "+s.Leader, plural(int(s.Holds), "hold"), plural(int(s.Waits), "waiter"),
				plural(int(s.Sessions), "session"))
		}
		if changing != 0 {
			about = append(about, fmt.Sprintf("changing replicas (operator %d)", changing))
		}
		if moving != 0 {
			about = append(about, fmt.Sprintf("migrating locks (operator %d)", moving))
		}
		fmt.Fprintln(a.Out, strings.Join(about, ", "))
		for _, o := range owns {
			fmt.Fprintln(a.Out, "owns "+o.String())
		}
		switch {
		case id == 0:
			fmt.Fprintln(a.Out, "meta shard: stores the placement map")
		case len(owns) == 0:
			fmt.Fprintln(a.Out, "owns "+spareShardText)
		}
		var table [][]string
		for _, r := range s.Replicas {
			applied := fmt.Sprint(r.Applied)
			if r.Role == roleUnreachable {
				applied = "-"
			}
			table = append(table, []string{fmt.Sprint(r.Replica), r.Node, r.Region, orDash(r.Zone),
				strings.ToLower(r.Role),
				applied, orDash(r.Problem)})
		}
		return a.print(nil, "REPLICA NODE REGION ZONE ROLE APPLIED PROBLEM", table)
	}
	return a.watchable(c)
}

// ownerRow is the JSON output for the names that a lock shard owns.
type ownerRow struct {
	ID     uint32 `json:"id"`
	Region string `json:"region"`
	// Owns is empty for a spare shard.
	Owns []selectorRow `json:"owns"`
	// Migration is the ID of a migration from or to the shard, or 0.
	Migration uint64 `json:"migration"`
	// MisplacedPrefixes lists the pins whose names must migrate from this shard to another region.
	MisplacedPrefixes []string `json:"misplaced_prefixes"`
}

// shardMapResult is the JSON output of shard map.
type shardMapResult struct {
	MapGeneration uint64     `json:"map_generation"`
	Shards        []ownerRow `json:"shards"`
}

func newShardMap(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "map",
		Short: "Show the lock names that each shard owns",
		Long: example("mortise shard map") +
			`Lists the lock names that each shard owns, by prefix and hash range. A shard that
owns none is a spare for the next split. MIGRATION is the operator that is moving
locks from or to the shard. Misplaced locks are pinned to another region and remain
available until they migrate there.
` + exitCodesHelp(69),
		Args: exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	only := a.regionFlag(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		m, err := a.placementMap(cmd.Context(), "shard map")
		if err == nil {
			err = only.check(m)
		}
		if err != nil {
			return err
		}
		misplaced := map[uint32][]string{}
		for _, x := range placement.MisplacedNames(m) {
			misplaced[x.Shard] = append(misplaced[x.Shard], x.Pin.Prefix)
		}
		rows := []ownerRow{}
		var table [][]string
		for _, s := range m.Shards {
			if s.Id == 0 || only.excludes(s.Region) {
				continue
			}
			r := ownerRow{
				s.Id, s.Region, selectorRows(s.Owns), migrationOf(m, s.Id), append([]string{}, misplaced[s.Id]...),
			}
			rows = append(rows, r)
			moving, owns := "-", []string{spareShardText}
			if r.Migration != 0 {
				moving = fmt.Sprintf("operator %d", r.Migration)
			}
			if len(r.Owns) > 0 {
				owns = nil
			}
			for _, o := range r.Owns {
				owns = append(owns, o.String())
			}
			for _, p := range r.MisplacedPrefixes {
				owns = append(owns, "misplaced: "+describePrefix(p)+" are pinned to region "+pinOf(m, p).Region)
			}
			for i, o := range owns {
				if i == 0 {
					table = append(table, []string{fmt.Sprint(s.Id), s.Region, moving, o})
				} else {
					table = append(table, []string{"", "", "", o})
				}
			}
		}
		return a.print(shardMapResult{MapGeneration: m.Generation, Shards: rows}, "SHARD REGION MIGRATION OWNS", table)
	}
	return a.watchable(c)
}
