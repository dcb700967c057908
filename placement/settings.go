package placement

import (
	"cmp"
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
	DefaultMaxOperators    = 32
	DefaultReplicas        = 5
)

// Balance holds the balancer's settings, with defaults filled in.
type Balance struct {
	// PausedBy is the admin that paused the balancer, or empty if it is running.
	PausedBy, PauseReason string
	// ReplaceAfter is how long a node must be down before its replicas are replaced.
	ReplaceAfter time.Duration
	// MaxIncomingPerNode bounds the replicas that the balancer adds to one node concurrently.
	MaxIncomingPerNode int
	// MaxOperators is the number of running operators at which the balancer stops starting new ones.
	MaxOperators int
	// Replicas is the replica count of lock shards in regions with enough nodes and zones.
	Replicas int
}

// BalanceOf returns the balancer settings of m.
func BalanceOf(m *placementv1.Map) Balance {
	b := m.GetBalance()
	return Balance{
		PausedBy: b.GetPausedBy(), PauseReason: b.GetPauseReason(),
		ReplaceAfter:       cmp.Or(time.Duration(b.GetReplaceAfterMs())*time.Millisecond, DefaultReplaceAfter),
		MaxIncomingPerNode: cmp.Or(int(b.GetMaxIncomingPerNode()), DefaultIncomingPerNode),
		MaxOperators:       cmp.Or(int(b.GetMaxOperators()), DefaultMaxOperators),
		Replicas:           cmp.Or(int(b.GetReplicas()), DefaultReplicas),
	}
}

// UpdateBalance changes the balancer's settings. A nil field is left unchanged, and 0 selects the default.
type UpdateBalance struct {
	// PausedBy pauses the balancer in the name of that admin. An empty string resumes it.
	PausedBy           *string
	PauseReason        *string
	ReplaceAfterMS     *uint64
	MaxIncomingPerNode *uint64
	MaxOperators       *uint64
	Replicas           *uint64
}

func (c UpdateBalance) apply(m *mutableMap) (bool, error) {
	b := m.balance()
	old := proto.Clone(b)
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
		{&b.MaxIncomingPerNode, c.MaxIncomingPerNode, MaxIncomingPerNode, "max_incoming_per_node"},
		{&b.MaxOperators, c.MaxOperators, MaxOperators, "max_operators"},
	} {
		if v.from == nil {
			continue
		}
		if *v.from > v.max {
			return false, ruleErrorf(v.name, "must be 1 to %d, or 0 for the default, not %d", v.max, *v.from)
		}
		*v.to = uint32(*v.from)
	}
	if err := validateBalance(b); err != nil {
		return false, err
	}
	return !proto.Equal(old, b), nil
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
