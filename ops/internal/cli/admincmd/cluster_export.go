package admincmd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/internal/atomicfile"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/teamfile"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/proto/textfile"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

func newClusterExport(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "export FILE",
		Short: "Save the configuration for a replacement cluster",
		Long: cli.Example(`
			mortise cluster export cluster.json
			mortise cluster export cluster.json --cluster-version 2`) +
			`Writes the pins, the access policy, the quotas, the limits, the strict-only patterns,
the teams, the balancer's settings and a bound on the fencing tokens to FILE, or with
"-" to standard output. It omits the history of the settings.

'mortise server init --from FILE' creates a new cluster with them. The export needs
one reachable node and no quorum. The cluster keeps running, and the file stays
usable; export again after changing the configuration or promoting a pin.

A build refuses the export of a newer cluster version than it supports. To return to
release 0.2 after a finalization, pass --cluster-version 2. The command lists the
settings and the access that such an export loses, and asks for confirmation. With
--from it converts an earlier export, and needs no cluster.

Holds are leases, and are not exported. The file has the hashes of bearer tokens, so
only its owner may read it.
` + cli.ExitCodes(69),
		Args: cli.ExactArgs(1, "one file name"),
	}
	version := cli.Bounded(c, new(uint32), "cluster-version", placement.MinExportVersion, placement.MaxClusterVersion,
		"write the export for a build that supports only this cluster version")
	from := c.Flags().String("from", "", "convert the export in this `file` instead of calling the cluster")
	return a.Change(c, cli.ChangeFlags{NoResult: true}, func(ctx context.Context, args []string) error {
		e, err := a.loadExport(ctx, *from, c.Flags().Changed("from"))
		if err != nil {
			return err
		}
		if e.ClusterVersion > placement.MaxClusterVersion { // the file would lack the fields that this build lacks
			return cli.Failf("use the servers' build", "%s: the export has cluster version %d, but this build "+
				"supports only up to %d", a.Op, e.ClusterVersion, placement.MaxClusterVersion)
		}
		if *version != 0 {
			if e, err = a.downgrade(e, *version); err != nil {
				return err
			}
		}
		if err := a.writeExport(args[0], e); err != nil {
			return fmt.Errorf("cluster export: %w", err)
		}
		a.Logf("exported cluster %s with %s", e.ClusterId, DescribeExport(e))
		if *version == 0 && e.ClusterVersion > placement.MinExportVersion {
			a.Logf("only a build that supports cluster version %d can import the file; for the previous release, "+
				"pass --cluster-version %d", e.ClusterVersion, e.ClusterVersion-1)
		}
		// The file is written first, because the remedy is to edit it.
		if excess := proto.Size(InitialPart(e)) - maxInitBytes; excess > 0 {
			return cli.Failf("move part of the deny list from the file to a team file that you apply after the init",
				"%s: server init would refuse the file: its deny list, admins, pins and patterns exceed the limit "+
					"of an init by %s", a.Op, cli.Plural(excess, "byte"))
		}
		return nil
	})
}

// loadExport returns the export in a file, or else a new export of the cluster.
func (a app) loadExport(ctx context.Context, path string, fromFile bool) (*placementv1.ClusterExport, error) {
	if fromFile {
		e, err := ReadExport(path)
		if err == nil && e.ClusterId == "" {
			err = fmt.Errorf("%s must be written by mortise cluster export", path)
		}
		if err != nil {
			return nil, cli.Usagef("mortise cluster export --help", "--from: %v", err)
		}
		return e, nil
	}
	r, err := a.Driver.ExportCluster(ctx, &placementv1.ExportClusterRequest{})
	if r.GetPossiblyStale() {
		a.Logf("the meta shard's leader is unreachable; the export may lack the latest changes")
	}
	return r.GetExport(), err
}

// downgrade converts an export to a cluster version, once the admin has accepted the losses.
func (a app) downgrade(e *placementv1.ClusterExport, version uint32) (*placementv1.ClusterExport, error) {
	older, err := placement.Downgrade(e, version)
	if err != nil {
		return nil, cli.Failf("mortise cluster export --help", "%s: %v", a.Op, err)
	}
	if losses := teamfile.DescribeDowngrade(e, older); older != e && losses != nil {
		err = a.Confirm("in a cluster of version %d that is created from this export:\n%s",
			version, strings.TrimSuffix(marked("*", losses), "\n"))
	}
	return older, err
}

// DescribeExport summarizes the contents of an export.
func DescribeExport(e *placementv1.ClusterExport) string {
	policy := "no access policy"
	if e.GetSettings().GetPolicy() != nil {
		policy = "an access policy"
	}
	return cli.Plural(len(e.GetPins()), "pin") + " and " + policy
}

func (a app) writeExport(path string, e *placementv1.ClusterExport) error {
	encoded, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(e)
	if err != nil {
		return err
	}
	var text bytes.Buffer // Indent replaces the whitespace that protojson varies on purpose
	if err := json.Indent(&text, append(encoded, '\n'), "", "  "); err != nil {
		return err
	}
	if path == "-" {
		_, err = text.WriteTo(a.Out)
		return err
	}
	return atomicfile.Write(path, text.Bytes(), 0o600)
}

const (
	maxExportBytes = 32 << 20
	// maxExportValues bounds the memory for an export, since a value of three bytes can take 200 bytes when decoded.
	maxExportValues = 800_000
	// maxInitBytes leaves room in a gateway's largest request for the other fields of an init.
	maxInitBytes = 1000 << 10
)

// ReadExport rejects unknown fields, because a new cluster must not lose part of its configuration silently.
func ReadExport(path string) (*placementv1.ClusterExport, error) {
	text, err := textfile.ReadFile(path, maxExportBytes)
	if err != nil {
		return nil, err
	}
	if err := textfile.Check(text); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if bytes.Count(text, []byte(","))+bytes.Count(text, []byte("{")) > maxExportValues {
		return nil, fmt.Errorf("%s must have at most %d values", path, maxExportValues)
	}
	e := new(placementv1.ClusterExport)
	if err := protojson.Unmarshal(text, e); err != nil {
		return nil, fmt.Errorf("%s is not an export that this build can read: %w", path, err)
	}
	return e, nil
}

// InitialPart returns the part of an export that fits in an init; RestoreRest applies the remainder. The part of a
// large export has the whole deny list but only the admins' identities, so it admits no client that e denies.
func InitialPart(e *placementv1.ClusterExport) *placementv1.ClusterExport {
	if proto.Size(e) <= maxInitBytes {
		return e
	}
	part := proto.CloneOf(e)
	part.Teams = nil
	if s := part.Settings; s != nil {
		s.Quotas, s.Limits = nil, nil
	}
	if doc := part.Settings.GetPolicy(); len(doc.GetIdentities()) > 0 { // a policy must not be empty
		doc.Identities = append(doc.Identities[:1], slices.DeleteFunc(doc.Identities[1:],
			func(id *placementv1.Identity) bool { return !teamfile.Administers(id) })...)
	}
	return part
}

// restoreReason marks the changes of RestoreRest in the history.
const restoreReason = "server init --from"

// RestoreRest gives a new cluster the settings of an export, which may be nil, that InitialPart has omitted. It
// completes an interrupted run, unless an admin has changed the settings since.
func RestoreRest(ctx context.Context, shared *cli.App, e *placementv1.ClusterExport) error {
	if proto.Size(e) <= maxInitBytes {
		return nil
	}
	a := app{shared}
	m, err := a.teamsMap(ctx)
	if err != nil || m.PredecessorId != e.ClusterId {
		return err
	}
	rest := placement.Diff(m, &placementv1.Map{Pins: m.Pins, Settings: e.Settings, Teams: e.Teams})
	if len(rest) == 0 {
		return nil
	}
	if slices.ContainsFunc(m.Changes, func(c *placementv1.SettingsChange) bool { return c.Reason != restoreReason }) {
		a.Logf("admins have changed the cluster, which differs from the export in %s", cli.Plural(len(rest), "setting"))
		return nil
	}
	a.Reason = restoreReason
	p, err := a.propose(m, separately(placement.Edits(rest, m.Generation)),
		proposalRules{invalid: cli.Failed, help: "mortise server init --help", allowOverlap: true})
	if err == nil {
		_, err = a.commit(ctx, p)
	}
	if err != nil && !errors.Is(err, errLimitsPending) {
		a.Logf("the cluster lacks some of the export's identities, quotas, limits and teams; rerun the command")
		return err
	}
	a.Logf("restored %s", cli.Plural(len(rest), "further setting"))
	return err
}
