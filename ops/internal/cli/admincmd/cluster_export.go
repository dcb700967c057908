package admincmd

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"

	"github.com/mortise-lock/mortise/internal/atomicfile"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"
)

func newClusterExport(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "export FILE",
		Short: "Save the configuration for a replacement cluster",
		Long: cli.Example("mortise cluster export cluster.json") +
			`Writes the pins, the access policy, the quotas, the strict-only patterns, the balancer's
limits and a bound on the fencing tokens to FILE, or with "-" to standard output.
'mortise server init --from FILE' creates a new cluster with them. The export needs
one reachable node and no quorum. The cluster keeps running, and the file stays
usable; export again after changing the configuration or promoting a pin.

Holds are leases, and are not exported. The file has the hashes of bearer tokens, so
only its owner may read it.
` + cli.ExitCodes(69),
		Args: cli.ExactArgs(1, "one file name"),
	}
	return a.Request(c, func(ctx context.Context, args []string) error {
		r, err := a.Driver.ExportCluster(ctx, &placementv1.ExportClusterRequest{})
		if err != nil {
			return err
		}
		if r.PossiblyStale {
			a.Logf("the meta shard's leader is unreachable; the export may lack the latest changes")
		}
		if err := a.writeExport(args[0], r.Export); err != nil {
			return fmt.Errorf("cluster export: %w", err)
		}
		a.Logf("exported cluster %s with %s", r.Export.GetClusterId(), DescribeExport(r.Export))
		return nil
	})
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

// ReadExport rejects unknown fields, because a new cluster must not lose part of its configuration silently.
func ReadExport(path string) (*placementv1.ClusterExport, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	e := new(placementv1.ClusterExport)
	if err := protojson.Unmarshal(text, e); err != nil {
		return nil, fmt.Errorf("%s is not an export that this build can read: %w", path, err)
	}
	return e, nil
}
