package cli

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// Results of verifying a shard.
const (
	verifyEqual      = "equal"
	verifyIncomplete = "incomplete"
	verifyDiverged   = "diverged"
)

// verifiedShard is the JSON output for one shard of cluster verify.
type verifiedShard struct {
	Shard uint32 `json:"shard"`
	// Result is equal, incomplete or diverged.
	Result   string        `json:"result"`
	Index    uint64        `json:"index"`
	Replicas []replicaHash `json:"replicas"`
	// Diverged names the nodes whose hash is not that of a majority of the replicas.
	Diverged []string `json:"diverged"`
	// Error is set if the shard could not be verified at all.
	Error string `json:"error"`
}

// replicaHash has either a hash, as 16 hexadecimal digits, or an error.
type replicaHash struct {
	Node  string `json:"node"`
	Hash  string `json:"hash"`
	Error string `json:"error"`
}

// verifyResult is the JSON output of cluster verify.
type verifyResult struct {
	Shards []verifiedShard `json:"shards"`
}

func compareHashes(id uint32, r *placementv1.VerifyShardResponse) verifiedShard {
	s := verifiedShard{
		Shard: id, Result: verifyEqual, Index: r.GetIndex(), Replicas: []replicaHash{}, Diverged: []string{},
	}
	counts := map[uint64]int{}
	for _, h := range r.GetReplicas() {
		row := replicaHash{Node: h.Node, Error: h.Error}
		if h.Hash == nil {
			s.Result = verifyIncomplete
		} else {
			row.Hash = fmt.Sprintf("%016x", *h.Hash)
			counts[*h.Hash]++
		}
		s.Replicas = append(s.Replicas, row)
	}
	for _, h := range r.GetReplicas() {
		if len(counts) > 1 && h.Hash != nil && counts[*h.Hash] <= len(r.Replicas)/2 {
			s.Result, s.Diverged = verifyDiverged, append(s.Diverged, h.Node)
		}
	}
	return s
}

func (s verifiedShard) cells() []string {
	var details []string
	if len(s.Diverged) > 0 {
		details = append(details, "not the majority's state: "+strings.Join(s.Diverged, ", "))
	}
	if s.Error != "" {
		details = append(details, s.Error)
	}
	hashed := 0
	for _, r := range s.Replicas {
		if r.Hash == "" {
			details = append(details, r.Node+": "+r.Error)
		} else {
			hashed++
		}
	}
	return []string{
		fmt.Sprint(s.Shard), fmt.Sprint(s.Index), fmt.Sprintf("%d/%d", hashed, len(s.Replicas)), s.Result,
		orDash(strings.Join(details, "; ")),
	}
}

func newClusterVerify(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "verify [SHARD...]",
		Short: "Check that the replicas of each shard have the same state",
		Long: example(`
			mortise cluster verify
			mortise cluster verify 3 4 -o json`) +
			`Hashes the state of all replicas of a shard at one log index, and compares the
hashes. By default it verifies every shard, one at a time. Shards keep serving: each
node hashes a copy-on-write view in the background, on at most one core.

  equal       all replicas have the same hash
  incomplete  a replica is down or behind, and the others are equal; exits with 3
  diverged    hashes differ, because of faulty hardware or a bug; exits with 1
` + exitCodesHelp(3, 66, 69),
		Args: cobra.ArbitraryArgs,
	}
	a.outputFlags(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		var ids []uint32
		for _, arg := range args {
			id, err := strconv.ParseUint(arg, 10, 32)
			if err != nil {
				return usagef("mortise shard ls", "SHARD must be a shard ID, got %q", arg)
			}
			ids = append(ids, uint32(id))
		}
		m, err := a.placementMap(cmd.Context(), "cluster verify")
		if err != nil {
			return err
		}
		if len(args) == 0 {
			for _, s := range m.Shards {
				ids = append(ids, s.Id)
			}
		}
		var result verifyResult
		var table [][]string
		byResult := map[string][]uint32{}
		for _, id := range ids {
			r, err := callPlacement(cmd.Context(), a, "cluster verify", &placementv1.VerifyShardRequest{Shard: id},
				placementv1.PlacementServiceClient.VerifyShard)
			s := compareHashes(id, r)
			if e, failed := errors.AsType[*Error](err); failed {
				// Keep the other shards' results, unless the error would repeat for all of them.
				if e.Kind != Failed && e.Kind != Unreachable {
					return withHint(err, map[Kind]string{NotFound: "mortise shard ls", Denied: e.Next}[e.Kind])
				}
				s.Result, s.Error = verifyIncomplete, e.Err.Error()
			}
			result.Shards, table = append(result.Shards, s), append(table, s.cells())
			byResult[s.Result] = append(byResult[s.Result], id)
		}
		if err := a.print(result, "SHARD INDEX HASHED RESULT DETAILS", table); err != nil {
			return err
		}
		if ids := byResult[verifyDiverged]; len(ids) > 0 {
			return &Error{Err: fmt.Errorf("replicas have diverged in %s", formatShards(ids)),
				Next: "follow docs/runbook.md#replica-diverged"}
		}
		if ids := byResult[verifyIncomplete]; len(ids) > 0 {
			return &Error{Kind: Degraded, Err: fmt.Errorf("not all replicas of %s were compared", formatShards(ids)),
				Next: "mortise cluster diagnose"}
		}
		return nil
	}
	return c
}
