package cli

import (
	"fmt"

	"github.com/mortise-lock/mortise/placement"
	"github.com/spf13/cobra"
)

// ownerRow is the documented JSON of what a shard owns.
type ownerRow struct {
	ID     uint32 `json:"id"`
	Region string `json:"region"`
	// Empty: the shard is the meta shard, 0, or a spare for the next split.
	Owns []selectorRow `json:"owns"`
	// 0: no names move from it or to it.
	Migration uint64 `json:"migration"`
	// Prefixes of pins whose home is another region: these names are to move there.
	Astray []string `json:"astray"`
}

func newShardMap(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "map",
		Short: "Show which shard has which names",
		Long: example("mortise shard map") + `Lists what each lock shard owns: names by a range of their hashes, those that begin
with a prefix, or one name that was isolated. A shard without names is a spare,
which the next split takes. MOVING is the operator that takes names from it or
brings some. Names whose pin says another region stay in use until they move there.
` + exits(69),
		Args: exactArgs(0, "no argument"),
	}
	a.reading(c)
	only := a.regionFlag(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		m, err := a.placementMap(cmd.Context(), "shard map")
		if err == nil {
			err = only.check(m)
		}
		if err != nil {
			return err
		}
		strays := map[uint32][]string{}
		for _, x := range placement.Astray(m) {
			strays[x.Shard] = append(strays[x.Shard], x.Pin.Prefix)
		}
		rows := []ownerRow{}
		var table [][]string
		for _, s := range m.Shards {
			if s.Id == 0 || only.out(s.Region) {
				continue
			}
			r := ownerRow{s.Id, s.Region, selectorRows(s.Owns), migrationOf(m, s.Id), append([]string{}, strays[s.Id]...)}
			rows = append(rows, r)
			moving, owns := "-", []string{spare}
			if r.Migration != 0 {
				moving = fmt.Sprintf("operator %d", r.Migration)
			}
			if len(r.Owns) > 0 {
				owns = nil
			}
			for _, o := range r.Owns {
				owns = append(owns, o.String())
			}
			for _, p := range r.Astray {
				owns = append(owns, "of these, "+namesOfPrefix(p)+" belong to region "+pinOf(m, p).Region)
			}
			for i, o := range owns {
				if i == 0 {
					table = append(table, []string{fmt.Sprint(s.Id), s.Region, moving, o})
				} else {
					table = append(table, []string{"", "", "", o})
				}
			}
		}
		return a.print(map[string]any{"map_generation": m.Generation, "shards": rows}, "SHARD REGION MOVING OWNS", table)
	}
	return a.watchable(c)
}
