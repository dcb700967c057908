package cli

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/placement/diagnosis"
	"github.com/mortise-lock/mortise/placement/diagnosis/collect"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// findingRow is the JSON output for a finding.
type findingRow struct {
	Kind string `json:"kind"`
	// Severity is critical or warning.
	Severity string   `json:"severity"`
	Object   string   `json:"object"`
	Cause    string   `json:"cause"`
	Advice   string   `json:"advice"`
	Commands []string `json:"commands"`
	Runbook  string   `json:"runbook"`
}

// diagnosisResult is the JSON output of cluster diagnose.
type diagnosisResult struct {
	Findings  []findingRow `json:"findings"`
	Unchecked []string     `json:"unchecked"`
}

func diagnose(s diagnosis.State) diagnosisResult {
	r := diagnosisResult{Findings: []findingRow{}, Unchecked: append([]string{}, s.Unchecked...)}
	for _, f := range diagnosis.Findings(s) {
		r.Findings = append(r.Findings, findingRow{
			string(f.Kind), f.Severity.String(), f.Object, f.Cause, f.Advice, f.Commands, f.RunbookURL(),
		})
	}
	return r
}

func (f findingRow) write(w io.Writer) {
	fmt.Fprintf(w, "%s: %s\n  %s\n", strings.ToUpper(f.Severity), f.Cause, f.Advice)
	for _, c := range f.Commands {
		fmt.Fprintf(w, "    %s\n", c)
	}
	fmt.Fprintf(w, "  %s\n", f.Runbook)
}

func invoker(cc *grpc.ClientConn) collect.Invoke {
	return func(ctx context.Context, method string, req proto.Message) (proto.Message, error) {
		resp := api.Method(method).ResponseType().New().Interface()
		return resp, cc.Invoke(ctx, method, req, resp)
	}
}

func (a *app) clusterState(ctx context.Context, op string) (diagnosis.State, error) {
	return call(ctx, a, op, func(ctx context.Context, cc *grpc.ClientConn) (diagnosis.State, error) {
		return collect.State(ctx, invoker(cc))
	})
}

func newClusterDiagnose(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "diagnose",
		Short: "Find the cause of a problem, and the commands that resolve it",
		Long: example("mortise cluster diagnose") +
			`Checks nodes, disks, shards, certificates, deadlocks, hot names, quotas and home
regions. Each finding names its cause, the commands to run and its runbook entry.
The most severe is first. This command changes nothing, and needs no quorum; checks
that could not run are named on standard error, and in unchecked of -o json.

Exits with 3 if there is a finding.
` + exitCodesHelp(3, 69),
		Args: exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		s, err := a.clusterState(cmd.Context(), "cluster diagnose")
		if err != nil {
			return err
		}
		r := diagnose(s)
		if len(r.Unchecked) > 0 {
			a.logf("not checked, or only in part: %s", strings.Join(r.Unchecked, ", "))
		}
		if len(r.Findings) == 0 {
			return a.printResult(r, "no problems found")
		}
		var text strings.Builder
		for _, f := range r.Findings {
			f.write(&text)
			text.WriteString("\n")
		}
		if err := a.printResult(r, strings.TrimSpace(text.String())); err != nil {
			return err
		}
		return &Error{Kind: Degraded, Err: fmt.Errorf("found %s", plural(len(r.Findings), "problem"))}
	}
	return c
}
