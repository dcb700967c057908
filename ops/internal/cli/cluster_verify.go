package cli

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"github.com/spf13/cobra"
)

// Results of verifying a shard.
const (
	verifyEqual      = "equal"
	verifyIncomplete = "incomplete"
	verifyDiverged   = "diverged"
	verifyMisowned   = "misowned"
)

// verifiedShard is the JSON output for one shard of cluster verify.
type verifiedShard struct {
	Shard uint32 `json:"shard"`
	// Result is equal, incomplete, misowned or diverged.
	Result   string        `json:"result"`
	Index    uint64        `json:"index"`
	Replicas []replicaHash `json:"replicas"`
	// Diverged names the nodes whose hash is not that of a majority of the replicas.
	Diverged []string `json:"diverged"`
	// Ownership lists the names of which the map gives another account than the shard.
	Ownership []ownershipFault `json:"ownership"`
	// Error is set if the shard could not be verified at all.
	Error string `json:"error"`
}

// ownershipFault describes names that a shard owns or lacks contrary to the map.
type ownershipFault struct {
	// Kind is one of:
	//   - two_owners: the shard owns the names, and so does Other, to which the map gives them;
	//   - wrong_owner: the shard owns the names in place of Other;
	//   - no_owner: the map gives the names to the shard, but no verified shard owns them.
	Kind  string      `json:"kind"`
	Other uint32      `json:"other_shard"`
	Names selectorRow `json:"names"`
}

func (f ownershipFault) String() string {
	switch f.Kind {
	case "two_owners":
		return fmt.Sprintf("two owners, with shard %d: %s", f.Other, f.Names)
	case "wrong_owner":
		return fmt.Sprintf("owned in place of shard %d: %s", f.Other, f.Names)
	}
	return fmt.Sprintf("no owner: %s", f.Names)
}

// ownershipFaults classifies the differences between one shard and m. verified has the responses by shard. A shard
// without a response is assumed to match the map.
func ownershipFaults(
	m *placementv1.Map, id uint32, verified map[uint32]*placementv1.VerifyShardResponse,
) []ownershipFault {
	faults := []ownershipFault{}
	add := func(kind string, other uint32, names []shard.Selector) {
		for _, row := range selectorRows(placement.EncodeSelectors(names)) {
			faults = append(faults, ownershipFault{kind, other, row})
		}
	}
	unlisted := placement.DecodeSelectors(verified[id].GetUnlisted())
	unowned := placement.DecodeSelectors(verified[id].GetMissing())
	for _, o := range m.Shards {
		theirs := shard.WithoutAll(unlisted, shard.WithoutAll(unlisted, placement.Selectors(o)))
		shared := shard.WithoutAll(theirs, placement.DecodeSelectors(verified[o.Id].GetMissing()))
		add("two_owners", o.Id, shared)
		add("wrong_owner", o.Id, shard.WithoutAll(theirs, shared))
		unowned = shard.WithoutAll(unowned, placement.DecodeSelectors(verified[o.Id].GetUnlisted()))
	}
	add("no_owner", 0, unowned)
	return faults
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
	for _, f := range s.Ownership {
		details = append(details, f.String())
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
		Short: "Check that replicas agree with each other and with the placement map",
		Long: example(`
			mortise cluster verify
			mortise cluster verify 3 4 -o json`) +
			`Hashes the state of all replicas of a shard at one log index, and compares the
hashes. By default it verifies every shard, one at a time. Shards keep serving: each
node hashes a copy-on-write view in the background, on at most one core.

Also compares the lock names that each shard owns with the placement map, except for
names that are migrating and shards of which no majority responds.

  equal       all replicas have the same hash, and the shard's names match the map
  incomplete  a replica is down or behind, and the others are equal; exits with 3
  misowned    names have two owners, none, or not the one in the map; exits with 1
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
		verified := map[uint32]*placementv1.VerifyShardResponse{}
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
			result.Shards, verified[id] = append(result.Shards, s), r
		}
		var table [][]string
		byResult := map[string][]uint32{}
		for i := range result.Shards {
			s := &result.Shards[i]
			if s.Ownership = ownershipFaults(m, s.Shard, verified); len(s.Ownership) > 0 && s.Result != verifyDiverged {
				s.Result = verifyMisowned
			}
			table, byResult[s.Result] = append(table, s.cells()), append(byResult[s.Result], s.Shard)
		}
		if err := a.print(result, "SHARD INDEX HASHED RESULT DETAILS", table); err != nil {
			return err
		}
		if ids := byResult[verifyDiverged]; len(ids) > 0 {
			return &Error{Err: fmt.Errorf("replicas have diverged in %s", formatShards(ids)),
				Next: "follow docs/runbook.md#replica-diverged"}
		}
		if ids := byResult[verifyMisowned]; len(ids) > 0 {
			return &Error{Err: fmt.Errorf("the lock names of %s differ from the placement map", formatShards(ids)),
				Next: "follow docs/runbook.md#names-misowned"}
		}
		if ids := byResult[verifyIncomplete]; len(ids) > 0 {
			return &Error{Kind: Degraded, Err: fmt.Errorf("not all replicas of %s were compared", formatShards(ids)),
				Next: "mortise cluster diagnose"}
		}
		return nil
	}
	return c
}
