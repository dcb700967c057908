package admincmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"github.com/mortise-lock/mortise/internal/observe/diagnosis/collect"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/spf13/cobra"
)

type finding struct {
	diagnosis.Finding
	Runbook string
}

func findings(s diagnosis.State) (all []finding) {
	for _, f := range diagnosis.Findings(s) {
		all = append(all, finding{f, f.Runbook()})
	}
	return all
}

func diagnosisOf(s diagnosis.State, found []finding) cli.Object {
	return cli.Object{"findings": found, "unchecked": s.Unchecked}
}

func formatFindings(all []finding) string {
	var texts []string
	for _, f := range all {
		text := fmt.Sprintf("%s: %s\n  %s\n", strings.ToUpper(f.Severity.String()), f.Cause, f.Advice)
		for _, c := range f.Commands {
			text += "    " + c + "\n"
		}
		texts = append(texts, text+"  Runbook in the console: "+f.Runbook+"\n")
	}
	return strings.Join(texts, "\n")
}

// noFindings states what follows from the absence of findings.
func noFindings(s diagnosis.State) string {
	switch {
	case !isHealthy(s.Cluster):
		return "the cluster is not healthy, for an unknown cause: " + s.Cluster.Health.Summary
	case len(s.Unchecked) > 0:
		return "no findings, but not everything was checked"
	}
	return "no problems found"
}

func newClusterDiagnose(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "diagnose",
		Short: "Find the cause of a problem, and the commands that resolve it",
		Long: cli.Example("mortise cluster diagnose") +
			`Checks nodes, gateways, their links and settings, disks, clocks, certificates, shards,
failing requests, unfinished or stuck operations, quotas and home regions, and in the
strict tier deadlocks and hot names. Each finding names its cause, the commands to
run and its runbook entry. The most severe is first. A network fault takes about 5s
to classify.

This command changes nothing, and needs no quorum; checks that could not run are
named on standard error, and in unchecked of -o json.

Exits with 3 if there is a finding, or if the cluster is not healthy.
` + cli.ExitCodes(3, 69),
	}
	return a.Query(c, func(ctx context.Context, _ []string) error {
		s, err := cli.Collect(ctx, a.App, collect.State)
		if err != nil {
			return err
		}
		if len(s.Unchecked) > 0 {
			a.Logf("not checked, or only in part: %s", strings.Join(s.Unchecked, ", "))
		}
		found := findings(s)
		switch err := a.Print(diagnosisOf(s, found), cmp.Or(formatFindings(found), noFindings(s))); {
		case err != nil:
			return err
		case len(found) > 0:
			return cli.Errorf(cli.Degraded, "", "%s", cli.Plural(len(found), "finding"))
		case !isHealthy(s.Cluster):
			return cli.Errorf(cli.Degraded, "repeat this command in a few seconds", "the cluster is not healthy")
		}
		return nil
	})
}
