package placement

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// Limits of a map.
const (
	// MaxLabelBytes bounds names of nodes, regions and zones.
	MaxLabelBytes = 64
	// MaxAddressBytes bounds an address: a DNS name of 253 bytes and a port.
	MaxAddressBytes = 260
	// MaxNodes and MaxShards bound a cluster.
	MaxNodes  = 4096
	MaxShards = 1 << 16
	// MaxShardsPerRegion bounds the shards that InitialMap creates in one region.
	MaxShardsPerRegion = 4096
	// MaxOperators bounds the operators in progress.
	MaxOperators = 256
	// MaxPins bounds the pins of a map and MaxFallbacks the fallback regions of a pin.
	MaxPins      = 1024
	MaxFallbacks = 8
	// MaxPinBytes bounds the total size of all pinned prefixes, because one selector may have to exclude them
	// all.
	MaxPinBytes = shard.MaxSelector / 2
	// MaxReasonBytes bounds the reason recorded with a change.
	MaxReasonBytes = 256
)

// RuleError names the field at fault and the rule that it breaks.
type RuleError struct {
	Field string
	Rule  string
}

func (e *RuleError) Error() string { return e.Field + " " + e.Rule }

func ruleErrorf(field, format string, args ...any) error {
	return &RuleError{Field: field, Rule: fmt.Sprintf(format, args...)}
}

// checkLabel requires 1 to MaxLabelBytes bytes of letters, digits and "._-".
func checkLabel(field, s string, emptyOK bool) error {
	if s == "" && emptyOK {
		return nil
	}
	if s == "" || len(s) > MaxLabelBytes {
		return ruleErrorf(field, "must have 1 to %d bytes, it has %d", MaxLabelBytes, len(s))
	}
	for _, r := range s {
		switch {
		case r >= 'a' && r <= 'z', r >= 'A' && r <= 'Z', r >= '0' && r <= '9', r == '.', r == '_', r == '-':
		default:
			return ruleErrorf(field, "may have letters, digits, '.', '_' and '-' only; it has %q", r)
		}
	}
	return nil
}

// checkAddress requires host:port with a port from 1 to 65535. A wildcard host such as 0.0.0.0 is rejected
// because peers cannot dial it.
func checkAddress(field, s string, emptyOK bool) error {
	if s == "" && emptyOK {
		return nil
	}
	if len(s) > MaxAddressBytes || !utf8.ValidString(s) {
		return ruleErrorf(field, "must be host:port of at most %d bytes", MaxAddressBytes)
	}
	host, port, err := net.SplitHostPort(s)
	if err != nil || host == "" {
		return ruleErrorf(field, "must be host:port, such as 10.0.0.1:7422; it is %q", s)
	}
	if p, err := strconv.ParseUint(port, 10, 16); err != nil || p == 0 {
		return ruleErrorf(field, "must have a port from 1 to 65535; it is %q", s)
	}
	if ip := net.ParseIP(host); ip != nil && ip.IsUnspecified() {
		return ruleErrorf(field, "must be an address that others can reach; %s is a wildcard address", host)
	}
	return nil
}

// Validate checks the format of every field and the map's structural invariants (M1 to M10 and M14 in the
// package comment). The error is a *RuleError.
func Validate(m *placementv1.Map) error { return validate(m, nil) }

// validate skips the teams and the sections of the settings that m shares with an earlier, valid map, which may be nil.
// No cluster version lowers their limits.
func validate(m, earlier *placementv1.Map) error {
	if m == nil {
		return ruleErrorf("map", "is required")
	}
	if len(m.ClusterId) != 32 || strings.Trim(m.ClusterId, "0123456789abcdef") != "" {
		return ruleErrorf("cluster_id", "must be 32 lower-case hexadecimal digits, it is %q", m.ClusterId)
	}
	if m.Generation == 0 {
		return ruleErrorf("generation", "must be at least 1")
	}
	if len(m.Nodes) == 0 || len(m.Nodes) > MaxNodes {
		return ruleErrorf("nodes", "must be 1 to %d, got %d", MaxNodes, len(m.Nodes))
	}
	nodes := make(map[uint64]*placementv1.Node, len(m.Nodes))
	names, addresses := make(map[string]bool, len(m.Nodes)), make(map[string]bool, len(m.Nodes))
	regions, nonces := make(map[string]bool), make(map[uint64]bool)
	last := uint64(0)
	for _, n := range m.Nodes {
		if n == nil || n.Id <= last || n.Id >= m.NextNodeId {
			return ruleErrorf("nodes", "must have increasing ids in [1, next_node_id=%d)", m.NextNodeId)
		}
		last = n.Id
		if err := checkNode(n); err != nil {
			return err
		}
		if names[n.Name] || addresses[n.Address] {
			return ruleErrorf("nodes", "must have unique names and addresses; %s at %s does not", n.Name, n.Address)
		}
		names[n.Name], addresses[n.Address], regions[n.Region] = true, true, true
		if n.JoinNonce != 0 && nonces[n.JoinNonce] {
			return ruleErrorf("nodes", "must have unique join nonces; %s has a duplicate", n.Name)
		}
		nodes[n.Id], nonces[n.JoinNonce] = n, true
	}
	if err := validateAbsent(m); err != nil {
		return err
	}
	if err := validateShards(m, nodes, regions); err != nil {
		return err
	}
	if err := validateOperators(m); err != nil {
		return err
	}
	if err := validateMigrations(m); err != nil {
		return err
	}
	if err := validateSettings(m, earlier); err != nil {
		return err
	}
	return validatePins(m, regions)
}

func validateShards(m *placementv1.Map, nodes map[uint64]*placementv1.Node, regions map[string]bool) error {
	if len(m.Shards) == 0 || len(m.Shards) > MaxShards || m.Shards[0].GetId() != 0 {
		return ruleErrorf("shards", "must be 1 to %d and begin with the meta shard, 0", MaxShards)
	}
	if len(m.Shards[0].Owns) != 0 {
		return ruleErrorf("shards", "must not assign names to the meta shard")
	}
	// This runs on every change over tens of thousands of replicas. Sorting finds duplicate IDs ten times
	// faster than a hash map.
	ids := make([]uint64, 0, 4*len(m.Shards))
	for i, s := range m.Shards {
		if (i > 0 && s.GetId() <= m.Shards[i-1].Id) || s.GetId() >= m.NextShardId {
			return ruleErrorf("shards", "must have increasing ids below next_shard_id %d", m.NextShardId)
		}
		if s.Id != 0 && !s.SurvivesRegion && !regions[s.Region] {
			return ruleErrorf("shards", "must live in a region that has nodes; shard %d lives in %q", s.Id, s.Region)
		}
		if a := s.Assignment; a != nil && (a.Id == 0 || a.Id >= m.NextOperatorId) {
			return ruleErrorf("shards", "must have assignment ids in [1, next_operator_id=%d); shard %d does not",
				m.NextOperatorId, s.Id)
		}
		if len(s.Replicas) == 0 {
			return ruleErrorf("shards", "must have replicas; shard %d has none", s.Id)
		}
		for j, r := range s.Replicas {
			switch n := nodes[r.GetNode()]; {
			case r.GetId() == 0 || r.GetId() >= m.NextReplicaId:
				return ruleErrorf("replicas", "must have ids in [1, next_replica_id=%d); replica %d of shard "+
					"%d does not", m.NextReplicaId, r.GetId(), s.Id)
			case n == nil:
				return ruleErrorf("replicas", "must be on a node of the cluster; %d of shard %d is not", r.Id, s.Id)
			case slices.ContainsFunc(s.Replicas[:j], func(o *placementv1.Replica) bool { return o.Node == r.Node }):
				return ruleErrorf("replicas", "of one shard must be on different nodes; shard %d has two on %s",
					s.Id, n.Name)
			case !InScope(s, n.Region):
				return ruleErrorf("replicas", "must live in their shard's region; %d of shard %d does not", r.Id, s.Id)
			}
			ids = append(ids, r.Id)
		}
		for _, sel := range s.Owns {
			if sel.GetHashFirst() > sel.GetHashLast() {
				return ruleErrorf("owns", "must have hash_first <= hash_last; shard %d does not", s.Id)
			}
		}
	}
	slices.Sort(ids)
	for i, id := range ids {
		if i > 0 && id == ids[i-1] {
			return ruleErrorf("replicas", "must have unique ids; %d appears twice", id)
		}
	}
	return nil
}

func validateOperators(m *placementv1.Map) error {
	if len(m.Operators) > MaxOperators {
		return ruleErrorf("operators", "must be at most %d, got %d", MaxOperators, len(m.Operators))
	}
	last, busy := uint64(0), make(map[uint32]bool, len(m.Operators))
	for _, o := range m.Operators {
		if o.GetId() <= last || o.GetId() >= m.NextOperatorId {
			return ruleErrorf("operators", "must have increasing ids in [1, next_operator_id=%d)", m.NextOperatorId)
		}
		last = o.Id
		if busy[o.Shard] {
			return ruleErrorf("operators", "must be one per shard; shard %d has two", o.Shard)
		}
		busy[o.Shard] = true
		s := ShardByID(m, o.Shard)
		for _, id := range o.NewReplicas {
			if r := ReplicaByID(s, id); r == nil || !r.Learner {
				return ruleErrorf("operators",
					"must have their new replicas listed as learners; replica %d of operator %d is not", id, o.Id)
			}
		}
		for _, id := range o.OldReplicas {
			if ReplicaByID(s, id) == nil {
				return ruleErrorf("operators",
					"must have their old replicas listed in the shard; replica %d of operator %d is not", id, o.Id)
			}
		}
	}
	return nil
}

func checkNode(n *placementv1.Node) error {
	if err := cmp.Or(
		checkLabel("name", n.Name, false),
		checkAddress("address", n.Address, false),
		checkAddress("http_address", n.HttpAddress, true),
		checkAddress("gateway_address", n.GatewayAddress, true),
		checkLabel("region", n.Region, false),
		checkLabel("zone", n.Zone, true),
	); err != nil {
		return fmt.Errorf("node %q: %w", n.Name, err)
	}
	return nil
}

// CheckActor validates the actor and reason recorded with a change: printable text of at most MaxLabelBytes
// and MaxReasonBytes. The error is a *RuleError.
func CheckActor(actor, reason string) error {
	return cmp.Or(checkText("actor", actor, MaxLabelBytes), checkText("reason", reason, MaxReasonBytes))
}

// checkText requires at most limit bytes of printable UTF-8.
func checkText(field, s string, limit int) error {
	if len(s) > limit || !utf8.ValidString(s) {
		return ruleErrorf(field, "must be text of at most %d bytes", limit)
	}
	for _, r := range s {
		if !unicode.IsPrint(r) {
			return ruleErrorf(field, "must be one line of printable text; it has %q", r)
		}
	}
	return nil
}
