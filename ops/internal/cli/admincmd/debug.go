package admincmd

import (
	"archive/zip"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis/collect"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/cli/lockcmd"
	"github.com/spf13/cobra"
)

func newDebug(a app) *cobra.Command {
	return cli.Group("debug", "Collect information for a bug report", "admin", "mortise debug bundle",
		newDebugBundle(a))
}

func newDebugBundle(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "bundle [FILE]",
		Short: "Write the state of the cluster to a ZIP archive",
		Long: cli.Example("mortise debug bundle incident.zip") +
			`Collects the findings of 'mortise cluster diagnose', the placement map, the status
of nodes and shards, the balancer's history and the load reports. From each node it
adds the configuration at startup, metrics, goroutine stacks, a heap profile and at
least the last 512 KiB of the log. Standalone gateways are not included. It needs no
quorum; parts that cannot be collected are listed in missing.txt.

The archive contains no keys, passwords, bearer tokens, session tokens or access
policy. It does contain the names of locks, clients and admins, and addresses.

FILE must not exist. The default is mortise-debug-TIME.zip.
` + cli.ExitCodes(69, 77),
		Args: cli.RangeArgs(0, 1, "at most one file"),
	}
	return a.Query(c, func(ctx context.Context, args []string) error {
		name := cmp.Or(strings.Join(args, ""), "mortise-debug-"+time.Now().UTC().Format("20060102T150405Z")+".zip")
		f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return cli.Failf("choose another FILE", "%w", err)
		}
		b := bundle{zip: zip.NewWriter(f)}
		err = b.collect(ctx, a)
		if writeErr := errors.Join(b.err, b.zip.Close(), f.Close()); err == nil && writeErr != nil {
			err = cli.Failf("choose another FILE", "%w", writeErr)
		}
		if err != nil {
			_ = os.Remove(name) // the first error takes precedence
			return err
		}
		for _, line := range b.missing {
			a.Logf("missing %s", line)
		}
		return a.Print(cli.Object{"file": name, "missing": b.missing}, "wrote "+name)
	})
}

// bundle writes the files of a debug bundle. The first write error is sticky.
type bundle struct {
	zip     *zip.Writer
	missing []string
	err     error
}

func (b *bundle) add(name string, data []byte) {
	if b.err != nil {
		return
	}
	w, err := b.zip.CreateHeader(&zip.FileHeader{Name: name, Method: zip.Deflate, Modified: time.Now()})
	if err == nil {
		_, err = w.Write(data)
	}
	b.err = err
}

// tolerate records the failure to collect one part. It returns only the errors that must end the command.
func (b *bundle) tolerate(err error) error {
	if err == nil || cli.Is(err, cli.Interrupted, cli.Denied) {
		return err
	}
	b.missing = append(b.missing, errors.Unwrap(err).Error())
	return nil
}

// collect reads only responses without secrets. In particular, the map in a cluster status has no access policy.
func (b *bundle) collect(ctx context.Context, a app) error {
	a.Op = "debug bundle"
	s, err := cli.Collect(ctx, a.App, collect.State)
	if err != nil {
		return err
	}
	a.Op = "placement status"
	driver, err := a.Placement.PlacementStatus(ctx, &placementv1.PlacementStatusRequest{})
	if err := b.tolerate(err); err != nil {
		return err
	}
	parts := cli.Object{
		"findings": diagnosisOf(s, findings(s)), "cluster-status": s.Cluster, "placement-status": driver,
		"loads": s.Loads, "pins": s.Pins, "clients": s.Clients, "prefixes": s.Prefixes,
		"cli-version": a.Build(),
	}
	if s.Waits != nil {
		parts["deadlocks"] = lockcmd.DeadlocksOf(s.Waits)
	}
	for _, name := range slices.Sorted(maps.Keys(parts)) {
		if text := cli.JSON(parts[name], s.Cluster.Map, "  "); string(text) != "null\n" {
			b.add(name+".json", text)
		}
	}
	for _, subject := range s.Unchecked {
		b.missing = append(b.missing, "data on "+subject)
	}
	for _, n := range nodeRows(s.Cluster) {
		a.Op = "files of node " + n.Name
		if !n.Reachable {
			b.missing = append(b.missing, a.Op+": "+n.Error)
			continue
		}
		r, err := a.Driver.GetDebugFiles(ctx, &placementv1.GetDebugFilesRequest{Node: n.Id})
		if err := b.tolerate(err); err != nil {
			return err
		}
		for _, name := range slices.Sorted(maps.Keys(r.GetFiles())) {
			b.add(path.Join("nodes", fmt.Sprint(n.Id, "-", n.Name), path.Base(name)), r.Files[name])
		}
	}
	if len(b.missing) > 0 {
		b.add("missing.txt", []byte(strings.Join(b.missing, "\n")+"\n"))
	}
	return nil
}
