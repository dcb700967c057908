package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

type fakeExporter struct {
	placementv1.UnimplementedPlacementServiceServer
	export *placementv1.ClusterExport
}

func (f fakeExporter) ExportCluster(
	context.Context, *placementv1.ExportClusterRequest,
) (*placementv1.ExportClusterResponse, error) {
	return &placementv1.ExportClusterResponse{Export: f.export}, nil
}

// An export is imported after its cluster has stopped, so the export itself must report what the import would lose or
// refuse.
func TestExportReportsUnusableFile(t *testing.T) {
	revoked := new(placementv1.Revoked)
	for i := range 15_000 {
		revoked.Tokens = append(revoked.Tokens, fmt.Sprintf("sha256:%064x", i))
	}
	for _, c := range []struct {
		version uint32
		revoked *placementv1.Revoked
		want    string
		written bool
	}{
		{placement.MaxClusterVersion + 1, nil, "this build supports only up to", false},
		{placement.MaxClusterVersion, revoked, "server init would refuse the file", true},
	} {
		environ := serve(t, queues{}, fakeExporter{export: &placementv1.ClusterExport{
			ClusterId: "c", ClusterVersion: c.version,
			Settings: &placementv1.Settings{Policy: &placementv1.Policy{Revoked: c.revoked}},
		}})
		file := filepath.Join(t.TempDir(), "cluster.json")
		r := run(t, environ, "cluster", "export", file)
		if r.err == nil || !strings.Contains(r.err.Error(), c.want) {
			t.Errorf("got %v, want %q", r.err, c.want)
		}
		if _, err := os.Stat(file); (err == nil) != c.written {
			t.Errorf("%s: the file exists: %v", c.want, err == nil)
		}
	}
}
