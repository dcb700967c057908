package placement

import (
	"fmt"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// Defaults and bounds of Balance.
const (
	DefaultReplaceAfter    = 10 * time.Minute
	MinReplaceAfter        = 10 * time.Second
	MaxReplaceAfter        = 7 * 24 * time.Hour
	DefaultIncomingPerNode = 2
	MaxIncomingPerNode     = 64
	DefaultOperatorsInAll  = 32
	DefaultReplicas        = 5
)

// Balance is what the cluster may do by itself, with defaults filled in.
type Balance struct {
	// PausedBy is empty while it is not paused.
	PausedBy, PauseReason string
	ReplaceAfter          time.Duration
	IncomingPerNode       int
	OperatorsInAll        int
	// Replicas is the replica count of lock shards in regions with enough nodes and zones.
	Replicas int
}

// BalanceOf reads the map's settings.
func BalanceOf(m *placementv1.Map) Balance {
	b := m.GetBalance()
	or := func(v, otherwise int) int {
		if v == 0 {
			return otherwise
		}
		return v
	}
	return Balance{
		PausedBy: b.GetPausedBy(), PauseReason: b.GetPauseReason(),
		ReplaceAfter:    time.Duration(or(int(b.GetReplaceAfterMs()), int(DefaultReplaceAfter.Milliseconds()))) * time.Millisecond,
		IncomingPerNode: or(int(b.GetMaxIncomingPerNode()), DefaultIncomingPerNode),
		OperatorsInAll:  or(int(b.GetMaxOperators()), DefaultOperatorsInAll),
		Replicas:        or(int(b.GetReplicas()), DefaultReplicas),
	}
}

// UpdateBalance changes settings; a nil field stays as it is, 0 stands for the
// default.
type UpdateBalance struct {
	// PausedBy names who pauses; empty: go on.
	PausedBy        *string
	PauseReason     *string
	ReplaceAfterMS  *uint64
	IncomingPerNode *uint64
	OperatorsInAll  *uint64
	Replicas        *uint64
}

func (UpdateBalance) kind() Kind { return KindUpdateBalance }

func (c UpdateBalance) appendTo(dst []byte) []byte {
	dst = appendOptional(appendOptional(dst, c.PausedBy), c.PauseReason)
	for _, v := range []*uint64{c.ReplaceAfterMS, c.IncomingPerNode, c.OperatorsInAll, c.Replicas} {
		dst = appendOptionalUvarint(dst, v)
	}
	return dst
}

func (c UpdateBalance) apply(m *mutableMap) (bool, error) {
	b := m.balance()
	was := proto.Clone(b)
	if c.PausedBy != nil {
		b.PausedBy = *c.PausedBy
	}
	if c.PauseReason != nil {
		b.PauseReason = *c.PauseReason
	}
	if b.PausedBy == "" {
		b.PauseReason = ""
	}
	if c.ReplaceAfterMS != nil {
		b.ReplaceAfterMs = *c.ReplaceAfterMS
	}
	if c.Replicas != nil {
		if err := CheckReplicas(*c.Replicas); err != nil {
			return false, err
		}
		b.Replicas = uint32(*c.Replicas)
	}
	for _, v := range []struct {
		to   *uint32
		from *uint64
		max  uint64
		name string
	}{
		{&b.MaxIncomingPerNode, c.IncomingPerNode, MaxIncomingPerNode, "incoming_per_node"},
		{&b.MaxOperators, c.OperatorsInAll, MaxOperators, "operators_in_all"},
	} {
		if v.from == nil {
			continue
		}
		if *v.from > v.max {
			return false, &RuleError{v.name, fmt.Sprintf("must be 1 to %d, or 0 for the default, not %d", v.max, *v.from)}
		}
		*v.to = uint32(*v.from)
	}
	if err := validateBalance(b); err != nil {
		return false, err
	}
	return !proto.Equal(was, b), nil
}

func validateBalance(b *placementv1.Balance) error {
	if err := checkText("paused_by", b.GetPausedBy(), MaxLabelBytes); err != nil {
		return err
	}
	if err := checkText("pause_reason", b.GetPauseReason(), MaxReasonBytes); err != nil {
		return err
	}
	lo, hi := uint64(MinReplaceAfter.Milliseconds()), uint64(MaxReplaceAfter.Milliseconds())
	if ms := b.GetReplaceAfterMs(); ms != 0 && (ms < lo || ms > hi) {
		return &RuleError{"replace_after_ms", fmt.Sprintf("must be %d to %d, or 0 for the default, not %d", lo, hi, ms)}
	}
	if n := b.GetMaxIncomingPerNode(); n > MaxIncomingPerNode {
		return &RuleError{"incoming_per_node", fmt.Sprintf("must be 1 to %d, or 0 for the default, not %d", MaxIncomingPerNode, n)}
	}
	if n := b.GetMaxOperators(); n > MaxOperators {
		return &RuleError{"operators_in_all", fmt.Sprintf("must be 1 to %d, or 0 for the default, not %d", MaxOperators, n)}
	}
	return CheckReplicas(uint64(b.GetReplicas()))
}

// CheckReplicas returns a *RuleError unless n is a valid replica count setting: 3, 5, or 0 for the default.
func CheckReplicas(n uint64) error {
	if n != 0 && n != 3 && n != 5 {
		return &RuleError{"replicas", fmt.Sprintf("must be 3 or 5, or 0 for the default, not %d", n)}
	}
	return nil
}
