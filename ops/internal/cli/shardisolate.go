package cli

import (
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"github.com/spf13/cobra"
)

func newShardIsolate(a *app) *cobra.Command {
	n := namesMove{app: a}
	c := &cobra.Command{
		Use:   "isolate NAME",
		Short: "Give one busy name a shard of its own",
		Long: example("mortise shard isolate jobs/queue --wait") + `Moves one name, with its holders and its queue, to a shard without names; one is made
if there is none. Nothing else waits behind it from then on, and the shard's leader
can be moved to a node that has time for it. It does not make the name itself much
faster: one lock can't be divided. If mortise hot names still shows it at the top,
let the application spread it over finer names, such as one per customer.

It prints the operator's id, by which mortise operator ls shows how far it is. To
undo it: mortise shard merge.
` + exits(66, 69),
		Args: exactArgs(1, "one lock name"),
	}
	n.add(c)
	a.complete(c, a.lockNames)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if err := shard.ValidateName(args[0]); err != nil {
			return usagef("mortise help names", "%v", err)
		}
		return n.begin(cmd, "shard isolate "+args[0], "this moves the name "+args[0]+" to a shard of its own", "mortise hot names",
			&placementv1.StartMigrationRequest{Kind: &placementv1.StartMigrationRequest_Isolate{Isolate: &placementv1.IsolateName{Name: args[0]}}})
	}
	return c
}
