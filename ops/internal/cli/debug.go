package cli

import (
	"archive/zip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/placement/diagnosis"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

func newDebug(a *app) *cobra.Command {
	return group("debug", "Collect information for a bug report", "admin", "mortise debug bundle", newDebugBundle(a))
}

// bundleResult is the JSON output of debug bundle.
type bundleResult struct {
	File string `json:"file"`
	// Missing has one line for each part that could not be collected.
	Missing []string `json:"missing"`
}

func newDebugBundle(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "bundle [FILE]",
		Short: "Write the state of the cluster to a ZIP archive",
		Long: example("mortise debug bundle incident.zip") +
			`Collects the findings of 'mortise cluster diagnose', the placement map, the status
of nodes and shards, the balancer's history and the load reports. From each node it
adds the configuration at startup, metrics, goroutine stacks, a heap profile and at
least the last 512 KiB of the log. Standalone gateways are not included. It needs no
quorum; parts that cannot be collected are listed in missing.txt.

The archive contains no keys, passwords, bearer tokens, session tokens or access
policy. It does contain the names of locks, clients and admins, and addresses.

FILE must not exist. The default is mortise-debug-TIME.zip.
` + exitCodesHelp(69, 77),
		Args: func(cmd *cobra.Command, args []string) error {
			return exactArgs(min(len(args), 1), "at most one file")(cmd, args)
		},
	}
	a.outputFlags(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		name := "mortise-debug-" + time.Now().UTC().Format("20060102T150405Z") + ".zip"
		if len(args) > 0 {
			name = args[0]
		}
		f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return &Error{Err: err, Next: "choose another FILE"}
		}
		b := bundle{zip: zip.NewWriter(f), missing: []string{}}
		err = b.collect(cmd.Context(), a)
		if writeErr := errors.Join(b.err, b.zip.Close(), f.Close()); err == nil && writeErr != nil {
			err = &Error{Err: writeErr, Next: "choose another FILE"}
		}
		if err != nil {
			_ = os.Remove(name) // the first error takes precedence
			return err
		}
		for _, line := range b.missing {
			a.logf("missing %s", line)
		}
		return a.printResult(bundleResult{name, b.missing}, "wrote "+name)
	}
	return c
}

// bundle writes the files of a debug bundle. The first write error is sticky.
type bundle struct {
	zip     *zip.Writer
	missing []string
	err     error
}

func (b *bundle) add(name string, data []byte, err error) {
	if b.err = errors.Join(b.err, err); b.err != nil {
		return
	}
	w, err := b.zip.CreateHeader(&zip.FileHeader{Name: name, Method: zip.Deflate, Modified: time.Now()})
	if err == nil {
		_, err = w.Write(data)
	}
	b.err = err
}

func (b *bundle) addJSON(name string, v any) {
	data, err := json.MarshalIndent(v, "", "  ")
	b.add(name, data, err)
}

// addMessage does nothing if m is a nil pointer.
func (b *bundle) addMessage(name string, m proto.Message) {
	if m.ProtoReflect().IsValid() {
		data, err := protojson.MarshalOptions{Multiline: true, UseProtoNames: true}.Marshal(m)
		b.add(name, data, err)
	}
}

// tolerate records the failure to collect one part. It returns only the errors that must end the command.
func (b *bundle) tolerate(err error) error {
	e, failed := errors.AsType[*Error](err)
	if !failed || e.Kind == Interrupted || e.Kind == Denied {
		return err
	}
	b.missing = append(b.missing, e.Err.Error())
	return nil
}

// collect reads only responses without secrets. In particular, the map in a cluster status has no access policy.
func (b *bundle) collect(ctx context.Context, a *app) error {
	s, err := a.clusterState(ctx, "debug bundle")
	if err != nil {
		return err
	}
	b.addState(s)
	b.addJSON("cli-version.json", a.build())
	placement, err := call(ctx, a, "placement status",
		func(ctx context.Context, cc *grpc.ClientConn) (*placementv1.PlacementStatusResponse, error) {
			return placementv1.NewPlacementServiceClient(cc).PlacementStatus(ctx, &placementv1.PlacementStatusRequest{})
		})
	if err := b.tolerate(err); err != nil {
		return err
	}
	b.addMessage("placement-status.json", placement)
	nodes, _ := statusRows(s.Cluster)
	for _, n := range nodes {
		if !n.Reachable {
			b.missing = append(b.missing, fmt.Sprintf("files of node %s: %s", n.Name, n.Error))
			continue
		}
		r, err := callPlacement(ctx, a, "files of node "+n.Name, &placementv1.GetDebugFilesRequest{Node: n.ID},
			placementv1.PlacementServiceClient.GetDebugFiles)
		if err := b.tolerate(err); err != nil {
			return err
		}
		for _, name := range slices.Sorted(maps.Keys(r.GetFiles())) {
			b.add(path.Join("nodes", fmt.Sprint(n.ID, "-", n.Name), path.Base(name)), r.Files[name], nil)
		}
	}
	if len(b.missing) > 0 {
		b.add("missing.txt", []byte(strings.Join(b.missing, "\n")+"\n"), nil)
	}
	return nil
}

func (b *bundle) addState(s diagnosis.State) {
	b.addJSON("findings.json", diagnose(s))
	if s.Waits != nil {
		b.addJSON("deadlocks.json", deadlocksOf(s.Waits))
	}
	b.addMessage("cluster-status.json", s.Cluster)
	b.addMessage("loads.json", s.Loads)
	b.addMessage("pins.json", s.Pins)
	b.addMessage("clients.json", s.Clients)
	for _, subject := range s.Unchecked {
		b.missing = append(b.missing, "data on "+subject)
	}
}
