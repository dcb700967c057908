package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/pki"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"
)

func newClusterExport(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "export FILE",
		Short: "Save the configuration for a replacement cluster",
		Long: example("mortise cluster export cluster.json") +
			`Writes the pins, the access policy, the quotas, the strict-only patterns, the balancer's
limits and a bound on the fencing tokens to FILE, or with "-" to standard output.
'mortise server init --from FILE' creates a new cluster with them. The export needs
one reachable node and no quorum. The cluster keeps running, and the file stays
usable; export again after changing the configuration or promoting a pin.

Holds are leases, and are not exported. The file has the hashes of bearer tokens, so
only its owner may read it.
` + exitCodesHelp(69),
		Args: exactArgs(1, "one file name"),
	}
	c.RunE = func(cmd *cobra.Command, args []string) error {
		r, err := callPlacement(cmd.Context(), a, "cluster export", &placementv1.ExportClusterRequest{},
			placementv1.PlacementServiceClient.ExportCluster)
		if err != nil {
			return err
		}
		if r.PossiblyStale {
			a.logf("the meta shard's leader is unreachable; the export may lack the latest changes")
		}
		if err := a.writeExport(args[0], r.Export); err != nil {
			return &Error{Kind: Failed, Err: fmt.Errorf("cluster export: %w", err)}
		}
		a.logf("exported cluster %s with %s", r.Export.GetClusterId(), describeExport(r.Export))
		return nil
	}
	return a.requestFlags(c)
}

func describeExport(e *placementv1.ClusterExport) string {
	policy := "no access policy"
	if e.GetSettings().GetPolicy() != nil {
		policy = "an access policy"
	}
	return plural(len(e.GetPins()), "pin") + " and " + policy
}

func (a *app) writeExport(path string, e *placementv1.ClusterExport) error {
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
	return pki.WriteFile(path, text.Bytes(), 0o600)
}

// readExport rejects unknown fields, because a new cluster must not lose part of its configuration silently.
func readExport(path string) (*placementv1.ClusterExport, error) {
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
