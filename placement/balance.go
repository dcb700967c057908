package placement

import (
	"cmp"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// Defaults and bounds of placementv1.Balance.
const (
	DefaultReplaceAfter    = 10 * time.Minute
	MinReplaceAfter        = 10 * time.Second
	MaxReplaceAfter        = 7 * 24 * time.Hour
	DefaultIncomingPerNode = 2
	MaxIncomingPerNode     = 64
	DefaultMaxOperators    = 32
	DefaultReplicas        = 5
)

// UrgentRepairAfter is the downtime that counts as more than a restart. After it, a node loses the replicas of the
// shards that tolerate no further failure, and a node without replicas becomes absent.
const UrgentRepairAfter = 20 * time.Second

// BalanceOf returns a copy of the balancer's settings, with defaults filled in.
func BalanceOf(m *placementv1.Map) *placementv1.Balance {
	b := &placementv1.Balance{
		ReplaceAfterMs: uint64(DefaultReplaceAfter.Milliseconds()), MaxIncomingPerNode: DefaultIncomingPerNode,
		MaxOperators: DefaultMaxOperators, Replicas: DefaultReplicas,
	}
	proto.Merge(b, m.GetSettings().GetBalance())
	return b
}

// PausedBy returns the admin that paused the balancer, or "" if it is running.
func PausedBy(m *placementv1.Map) string { return m.GetSettings().GetBalance().GetPausedBy() }

// ReplaceAfter returns how long a node must be down before its replicas are replaced.
func ReplaceAfter(m *placementv1.Map) time.Duration {
	return cmp.Or(time.Duration(m.GetSettings().GetBalance().GetReplaceAfterMs())*time.Millisecond, DefaultReplaceAfter)
}

// EditBalance returns the section of an UpdateSettingsRequest that changes the balancer's settings in s, which may be
// nil. edit receives a copy of them, without defaults.
func EditBalance(s *placementv1.Settings, edit func(*placementv1.Balance)) *placementv1.Settings {
	b := cmp.Or(proto.CloneOf(s.GetBalance()), new(placementv1.Balance))
	edit(b)
	return &placementv1.Settings{Balance: b}
}

// attributePause records a new pause in the name of actor, which a gateway has verified, and drops the reason of a
// pause that has ended. b replaces old; both may be nil.
func attributePause(old, b *placementv1.Balance, actor string) {
	switch {
	case b == nil:
	case b.PausedBy == "":
		b.PauseReason = ""
	case b.PausedBy != old.GetPausedBy() || b.PauseReason != old.GetPauseReason():
		b.PausedBy = cmp.Or(actor, b.PausedBy)
	}
}

func checkBalance(b *placementv1.Balance) error {
	if err := checkText("paused_by", b.GetPausedBy(), MaxLabelBytes); err != nil {
		return err
	}
	if err := checkText("pause_reason", b.GetPauseReason(), MaxReasonBytes); err != nil {
		return err
	}
	lo, hi := uint64(MinReplaceAfter.Milliseconds()), uint64(MaxReplaceAfter.Milliseconds())
	if ms := b.GetReplaceAfterMs(); ms != 0 && (ms < lo || ms > hi) {
		return ruleErrorf("replace_after_ms", "must be %d to %d, or 0 for the default, not %d", lo, hi, ms)
	}
	if n := b.GetMaxIncomingPerNode(); n > MaxIncomingPerNode {
		return ruleErrorf("max_incoming_per_node", "must be 1 to %d, or 0 for the default, not %d",
			MaxIncomingPerNode, n)
	}
	if n := b.GetMaxOperators(); n > MaxOperators {
		return ruleErrorf("max_operators", "must be 1 to %d, or 0 for the default, not %d", MaxOperators, n)
	}
	return CheckReplicas(uint64(b.GetReplicas()))
}

// CheckReplicas returns a *RuleError unless n is a valid replica count setting: 3, 5, or 0 for the default.
func CheckReplicas(n uint64) error {
	if n != 0 && n != 3 && n != 5 {
		return ruleErrorf("replicas", "must be 3 or 5, or 0 for the default, not %d", n)
	}
	return nil
}
