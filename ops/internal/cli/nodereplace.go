package cli

import (
	"errors"
	"fmt"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newNodeReplace(a *app) *cobra.Command {
	n := nodeChange{app: a}
	var by string
	c := &cobra.Command{
		Use:   "replace OLD --by NEW",
		Short: "Put a new node in the place of one that is lost or old",
		Long: example("mortise node replace n2 --by n5 --wait") + `Decommissions the old node as soon as the new one has joined, so that there is
room for what it had; dead or alive, nothing waits for it to come back. Start the
new one first, under a name of its own and with an empty data_dir, in the zone of
the old one: it joins by itself. With --wait the new one is waited for, too, and it
returns when the old one has left the cluster. Which replicas go where is the
cluster's choice; a new node has the most room.
` + exits(66, 69),
		Args: exactArgs(1, "the old node, and --by the new one"),
	}
	n.add(c, "the old node has left the cluster")
	a.nodeFlag(c, &by, "by", "required: the new node")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		doing, again := "node replace "+args[0], "mortise node replace "+args[0]+" --by "+by
		if by == "" {
			return usagef(again+"NEW", "--by is required")
		}
		old, p, err := n.find(cmd.Context(), doing, args[0])
		if err != nil {
			return err
		}
		joined := func(p placed) (bool, string) {
			node := nodeNamed(p.Map, by)
			if node == nil {
				return false, by + " has not joined; start it with an empty data_dir"
			}
			r := p.node(node.Id)
			return r.Reported && !r.Down, by + " has joined, but is not heard"
		}
		if is, why := joined(p); !is && !n.on() {
			return &Error{Kind: NotFound, Err: fmt.Errorf("--by: %s", why), Next: again + " --wait"}
		}
		if p, err = n.until(cmd.Context(), &n.waiting, doing, joined); err != nil {
			if e, ok := errors.AsType[*Error](err); ok && e.Kind == Failed {
				_, why := joined(p)
				e.Err, e.Next = fmt.Errorf("%s: nothing was changed: %s", doing, why), again+" --wait"
			}
			return err
		}
		next := nodeNamed(p.Map, by)
		switch {
		case next.Id == old.Id:
			return usagef(again[:strings.LastIndex(again, " ")]+" NEW", "--by must be another node than %s", old.Name)
		case stateName(next.State) != "active":
			return usagef("mortise node undrain "+next.Name, "--by must be an active node; %s is %s", next.Name, stateName(next.State))
		case next.Region != old.Region:
			return usagef("mortise node ls", "--by must be in the region of %s, %s; %s is in %s", old.Name, old.Region, next.Name, next.Region)
		}
		if old.State != placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
			plan := fmt.Sprintf("this moves %s off %s, which then leaves the cluster for good; %s makes room for them", plural(int(p.node(old.Id).Listed), "replica"), old.Name, next.Name)
			if next.Zone != old.Zone {
				plan += fmt.Sprintf(" (in zone %q, not %q: the cluster keeps to what its zones allow)", next.Zone, old.Zone)
			}
			if err := a.confirm(cmd, n.yes, plan); err != nil {
				return err
			}
		}
		return n.empty(cmd.Context(), doing, old)
	}
	return c
}
