package cli

import (
	"runtime"
	"runtime/debug"

	"github.com/mortise-lock/mortise/placement"
	"github.com/spf13/cobra"
)

// Build describes this program.
type Build struct {
	Version  string `json:"version"`
	Revision string `json:"revision"`
	Modified bool   `json:"modified"`
	Go       string `json:"go"`
	Platform string `json:"platform"`
	// MinClusterVersion and MaxClusterVersion bound the cluster versions in which a server of this build can run.
	MinClusterVersion uint32 `json:"min_cluster_version"`
	MaxClusterVersion uint32 `json:"max_cluster_version"`
}

// Build combines the version set at link time with the Go build info.
func (e *Env) Build() Build {
	b := Build{Version: e.Version, Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH}
	b.MinClusterVersion, b.MaxClusterVersion = placement.MinClusterVersion, placement.MaxClusterVersion
	if info, ok := debug.ReadBuildInfo(); ok {
		if b.Version == "" {
			b.Version = info.Main.Version
		}
		for _, s := range info.Settings {
			switch s.Key {
			case "vcs.revision":
				b.Revision = s.Value
			case "vcs.modified":
				b.Modified = s.Value == "true"
			}
		}
	}
	return b
}

func newVersion(a *App) *cobra.Command {
	c := &cobra.Command{
		Use:   "version",
		Short: "Show the version of this program",
		Long: Example("mortise version -o json") +
			`Shows the version of this binary and, in JSON, the cluster versions that it supports.
For the versions of a cluster's nodes, use 'mortise cluster upgrade status'.
`,
	}
	c.RunE = func(*cobra.Command, []string) error {
		b := a.Build()
		return a.Printf(b, "mortise %s %s %s", b.Version, b.Go, b.Platform)
	}
	return a.OutputFlag(c)
}
