package admincmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/placement"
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

// verifiedShard is the result of cluster verify for one shard.
type verifiedShard struct {
	Shard uint32
	*placementv1.VerifyShardResponse
	// Result is equal, incomplete, misowned or diverged.
	Result string
	// Diverged names the nodes whose hash is not that of a majority of the replicas.
	Diverged []string
	// Ownership lists the names of which the map gives another account than the shard.
	Ownership []ownershipFault
	// Error is set if the shard could not be verified at all.
	Error string
}

// ownershipFault describes names that a shard owns or lacks contrary to the map.
type ownershipFault struct {
	// Kind is one of:
	//   - two_owners: the shard owns the names, and so does OtherShard, to which the map gives them;
	//   - wrong_owner: the shard owns the names in place of OtherShard;
	//   - no_owner: the map gives the names to the shard, but no verified shard owns them.
	Kind       string
	OtherShard uint32
	Names      *placementv1.Selector
}

func (f ownershipFault) String() string {
	switch f.Kind {
	case "two_owners":
		return fmt.Sprintf("two owners, with shard %d: %s", f.OtherShard, describeNames(f.Names))
	case "wrong_owner":
		return fmt.Sprintf("owned in place of shard %d: %s", f.OtherShard, describeNames(f.Names))
	}
	return fmt.Sprintf("no owner: %s", describeNames(f.Names))
}

// ownershipFaults classifies the differences between one shard and m. verified has the responses by shard. A shard
// without a response is assumed to match the map.
func ownershipFaults(
	m *placementv1.Map, id uint32, verified map[uint32]*placementv1.VerifyShardResponse,
) (faults []ownershipFault) {
	add := func(kind string, other uint32, names []shard.Selector) {
		for _, s := range placement.EncodeSelectors(names) {
			faults = append(faults, ownershipFault{kind, other, s})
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

func compareHashes(id uint32, r *placementv1.VerifyShardResponse) verifiedShard {
	s := verifiedShard{Shard: id, VerifyShardResponse: r, Result: verifyEqual}
	counts := map[uint64]int{}
	for _, h := range r.Replicas {
		if h.Hash == nil {
			s.Result = verifyIncomplete
		} else {
			counts[*h.Hash]++
		}
	}
	for _, h := range r.Replicas {
		if len(counts) > 1 && h.Hash != nil && counts[*h.Hash] <= len(r.Replicas)/2 {
			s.Result, s.Diverged = verifyDiverged, append(s.Diverged, h.Node)
		}
	}
	return s
}

func (s verifiedShard) addTo(t *cli.Table) {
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
		if r.Hash == nil {
			details = append(details, r.Node+": "+r.Error)
		} else {
			hashed++
		}
	}
	t.Add(s.Shard, s.Index, fmt.Sprintf("%d/%d", hashed, len(s.Replicas)), s.Result, strings.Join(details, "; "))
}

func newClusterVerify(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "verify [SHARD...]",
		Short: "Check that replicas agree with each other and with the placement map",
		Long: cli.Example(`
			mortise cluster verify
			mortise cluster verify 3 4 -o json`) +
			`Hashes the state of all replicas of a shard at one log index, and compares the
hashes. By default it verifies every shard, one at a time. Shards keep serving: each
node hashes a copy-on-write view in the background, on at most one core. Each node
also reads the files from which it would restart.

Also compares the lock names that each shard owns with the placement map, except for
names that are migrating and shards of which no majority responds.

  equal       all replicas have the same hash, and the shard's names match the map
  incomplete  a replica is down, behind or has damaged files, and the others are
              equal; exits with 3
  misowned    names have two owners, none, or not the one in the map; exits with 1
  diverged    hashes differ, because of faulty hardware or a bug; exits with 1
` + cli.ExitCodes(3, 66, 69),
		Args: cobra.ArbitraryArgs,
	}
	return a.Query(c, func(ctx context.Context, args []string) error {
		ids, err := parseShardIDs(args)
		if err != nil {
			return err
		}
		shards, err := a.verify(ctx, ids)
		if err != nil {
			return err
		}
		t, with := cli.NewTable("SHARD INDEX HASHED RESULT DETAILS"), map[string][]uint32{}
		for _, s := range shards {
			s.addTo(t)
			with[s.Result] = append(with[s.Result], s.Shard)
		}
		switch err := a.Print(cli.Object{"shards": shards}, t); {
		case err != nil:
			return err
		case with[verifyDiverged] != nil:
			return cli.Failf("follow docs/operate/runbook.md#replica-diverged",
				"replicas have diverged in %s", cli.Shards(with[verifyDiverged]))
		case with[verifyMisowned] != nil:
			return cli.Failf("follow docs/operate/runbook.md#names-misowned",
				"the lock names of %s differ from the placement map", cli.Shards(with[verifyMisowned]))
		case with[verifyIncomplete] != nil:
			return cli.Errorf(cli.Degraded, "mortise cluster diagnose",
				"not all replicas of %s were compared", cli.Shards(with[verifyIncomplete]))
		}
		return nil
	})
}

// verify verifies the given shards, or all if there are none.
func (a app) verify(ctx context.Context, ids []uint32) (shards []verifiedShard, _ error) {
	m, err := a.Map(ctx)
	if err != nil {
		return nil, err
	}
	if len(ids) == 0 {
		for _, s := range m.Shards {
			ids = append(ids, s.Id)
		}
	}
	verified := map[uint32]*placementv1.VerifyShardResponse{}
	for _, id := range ids {
		r, err := a.Driver.VerifyShard(ctx, &placementv1.VerifyShardRequest{Shard: id})
		s := compareHashes(id, cmp.Or(r, new(placementv1.VerifyShardResponse)))
		switch {
		case cli.Is(err, cli.Failed, cli.Unreachable): // keep the other shards' results
			s.Result, s.Error = verifyIncomplete, errors.Unwrap(err).Error()
		case cli.Is(err, cli.NotFound):
			return nil, cli.WithHint(err, "mortise shard ls")
		case err != nil:
			return nil, err
		}
		shards, verified[id] = append(shards, s), r
	}
	for i := range shards {
		s := &shards[i]
		s.Ownership = ownershipFaults(m, s.Shard, verified)
		if len(s.Ownership) > 0 && s.Result != verifyDiverged {
			s.Result = verifyMisowned
		}
	}
	return shards, nil
}
