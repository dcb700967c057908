package placement

import (
	"encoding/binary"
	"fmt"
	"slices"
	"unicode"
	"unicode/utf8"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// BeginMove records an operator and lists the replicas that come, as learners.
// Its rules are checked against the map as it is when the entry applies, so a
// plan that something overtook is rejected.
type BeginMove struct {
	Shard uint32
	// Leave are ids of replicas; Join are ids of nodes that get one each. At most
	// two of either; both only as one of each. What is left must be an odd number.
	Leave []uint64
	Join  []uint64
	// Reason is for people, up to MaxReasonBytes.
	Reason string
	// By is who asked, up to MaxLabelBytes; empty: the cluster itself, which may
	// not while it is paused and not beyond the limits of Balance.
	By string
	// StartedUnixMS is the wall clock's, for people.
	StartedUnixMS uint64
}

// EndMove ends an operator. It is proposed when the group's configuration is what
// it should be for good: the replicas in Gone are in it no longer and leave
// the map, all others are voters.
type EndMove struct {
	Operator uint64
	// Gone are replicas that came or were to leave: those that were to leave, if all
	// went well; those that came, if it was called off.
	Gone []uint64
}

// CancelOperator asks for an operator, or a migration, to be called off.
type CancelOperator struct {
	Operator uint64
	// Reason is for people: 1 to MaxReasonBytes.
	Reason string
}

func (BeginMove) kind() Kind      { return KindBeginMove }
func (EndMove) kind() Kind        { return KindEndMove }
func (CancelOperator) kind() Kind { return KindCancelOperator }

func (c BeginMove) appendTo(dst []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(c.Shard))
	dst = appendUvarints(appendUvarints(dst, c.Leave), c.Join)
	return binary.AppendUvarint(appendString(appendString(dst, c.Reason), c.By), c.StartedUnixMS)
}

func (c EndMove) appendTo(dst []byte) []byte {
	return appendUvarints(binary.AppendUvarint(dst, c.Operator), c.Gone)
}

func (c CancelOperator) appendTo(dst []byte) []byte {
	return appendString(binary.AppendUvarint(dst, c.Operator), c.Reason)
}

func (c BeginMove) apply(m *mutableMap) (bool, error) {
	bad := func(field, format string, args ...any) (bool, error) {
		return false, &RuleError{field, fmt.Sprintf(format, args...)}
	}
	s := ShardByID(m.Map, c.Shard)
	if s == nil {
		return bad("shard", "must be a shard of the cluster; %d is not", c.Shard)
	}
	if o := OperatorOf(m.Map, c.Shard); o != nil {
		return bad("shard", "must have no other operator in progress; shard %d has operator %d (%s)", c.Shard, o.Id, o.Reason)
	}
	kind := kindOfMove(len(c.Leave), len(c.Join))
	if kind == placementv1.OperatorKind_OPERATOR_KIND_UNSPECIFIED {
		return bad("replicas", "must be one that comes and one that leaves, or one or two of either; they are %d and %d", len(c.Join), len(c.Leave))
	}
	if err := checkText("reason", c.Reason, MaxReasonBytes); err != nil {
		return false, err
	}
	if err := checkText("by", c.By, MaxLabelBytes); err != nil {
		return false, err
	}
	before, after := make([]*placementv1.Node, 0, len(s.Replicas)), make([]*placementv1.Node, 0, len(s.Replicas)+2)
	for _, r := range s.Replicas {
		n := NodeByID(m.Map, r.Node)
		before = append(before, n)
		if !slices.Contains(c.Leave, r.Id) {
			after = append(after, n)
		}
	}
	if len(after) != len(before)-len(c.Leave) {
		return bad("replicas", "that leave must be different ones of shard %d; %v are not", c.Shard, c.Leave)
	}
	for _, id := range c.Join {
		n := NodeByID(m.Map, id)
		switch {
		case n == nil:
			return false, noSuchNode(id)
		case !Active(n):
			return bad("node", "must be active to get a replica; %s is about to leave", n.Name)
		case s.Id != 0 && n.Region != s.Region:
			return bad("node", "must be in the shard's region %s; %s is in %s", s.Region, n.Name, n.Region)
		case slices.ContainsFunc(s.Replicas, func(r *placementv1.Replica) bool { return r.Node == id }), slices.Contains(after[len(before)-len(c.Leave):], n):
			return bad("node", "must not have a replica of shard %d; %s has one", s.Id, n.Name)
		}
		after = append(after, n)
	}
	if len(after)%2 == 0 {
		return bad("replicas", "must be an odd number afterwards, not %d: an even one survives no more than the one below it", len(after))
	}
	spread := SpreadOf(m.Map, s.Region, s.Id == 0)
	if e := spread.Excess(after); e > 0 && e > spread.Excess(before) {
		return bad("node", "must leave no more replicas of shard %d in one zone than can be lost", s.Id)
	}
	if err := c.checkLimits(m.Map); err != nil {
		return false, err
	}

	o := &placementv1.Operator{
		Id: max(1, m.NextOperatorId), Kind: kind, Shard: c.Shard, OldReplicas: slices.Clone(c.Leave),
		Reason: c.Reason, Actor: c.By, StartedUnixMs: c.StartedUnixMS,
	}
	s = m.shard(c.Shard)
	for _, id := range c.Join {
		s.Replicas = append(s.Replicas, &placementv1.Replica{Id: m.NextReplicaId, Node: id, Learner: true})
		o.NewReplicas = append(o.NewReplicas, m.NextReplicaId)
		m.NextReplicaId++
	}
	m.Operators = append(m.Operators, o)
	m.NextOperatorId = o.Id + 1
	return true, nil
}

// kindOfMove is unspecified for what is no legal change.
func kindOfMove(leave, join int) placementv1.OperatorKind {
	switch {
	case leave == 1 && join == 1:
		return placementv1.OperatorKind_OPERATOR_KIND_MOVE
	case leave == 0 && (join == 1 || join == 2):
		return placementv1.OperatorKind_OPERATOR_KIND_GROW
	case join == 0 && (leave == 1 || leave == 2):
		return placementv1.OperatorKind_OPERATOR_KIND_SHRINK
	}
	return placementv1.OperatorKind_OPERATOR_KIND_UNSPECIFIED
}

// checkLimits holds the cluster itself to what people allowed it, and everybody
// to what a map may carry.
func (c BeginMove) checkLimits(m *placementv1.Map) error {
	if len(m.Operators) >= MaxOperators {
		return &RuleError{"operators", fmt.Sprintf("must be at most %d in progress: wait, or cancel one", MaxOperators)}
	}
	if c.By != "" {
		return nil
	}
	b := BalanceOf(m)
	if b.PausedBy != "" {
		return &RuleError{"balance", fmt.Sprintf("must not be paused; %s paused it: %s", b.PausedBy, b.PauseReason)}
	}
	if Running(m) >= b.OperatorsInAll {
		return &RuleError{"operators", fmt.Sprintf("must be at most %d in progress", b.OperatorsInAll)}
	}
	incoming := Incoming(m)
	for _, id := range c.Join {
		if incoming[id] >= b.IncomingPerNode {
			return &RuleError{"operators", fmt.Sprintf("must bring at most %d replicas to a node at a time; %s is getting them", b.IncomingPerNode, NodeByID(m, id).Name)}
		}
	}
	return nil
}

// Running counts the operators that were not called off. The others bring nothing any
// more, and those of a shard that lost its majority may be there for ever: they must
// not keep other shards from being repaired.
func Running(m *placementv1.Map) (n int) {
	for _, o := range m.GetOperators() {
		if o.CancelReason == "" {
			n++
		}
	}
	return n
}

// Incoming counts the replicas that are on their way to each node, by operators that
// Running counts.
func Incoming(m *placementv1.Map) map[uint64]int {
	incoming := make(map[uint64]int)
	for _, o := range m.GetOperators() {
		if o.CancelReason != "" {
			continue
		}
		s := ShardByID(m, o.Shard)
		for _, id := range o.NewReplicas {
			incoming[ReplicaByID(s, id).GetNode()]++
		}
	}
	return incoming
}

func (c EndMove) apply(m *mutableMap) (bool, error) {
	i := slices.IndexFunc(m.Operators, func(o *placementv1.Operator) bool { return o.Id == c.Operator })
	if i < 0 {
		if c.Operator != 0 && c.Operator < m.NextOperatorId {
			return false, nil // it has ended, as was asked
		}
		return false, noSuchOperator(c.Operator)
	}
	o := m.Operators[i]
	s := m.shard(o.Shard)
	for _, id := range c.Gone {
		if !slices.Contains(o.NewReplicas, id) && !slices.Contains(o.OldReplicas, id) {
			return false, &RuleError{"replicas", fmt.Sprintf("that are gone must be of the operator; %d is not of operator %d", id, o.Id)}
		}
	}
	s.Replicas = slices.DeleteFunc(s.Replicas, func(r *placementv1.Replica) bool { return slices.Contains(c.Gone, r.Id) })
	for _, r := range s.Replicas {
		r.Learner = false
	}
	m.Operators = slices.Delete(m.Operators, i, i+1)
	return true, nil
}

func (c CancelOperator) apply(m *mutableMap) (bool, error) {
	var cancel *string
	if o := m.operator(c.Operator); o != nil {
		cancel = &o.CancelReason
	} else if h := m.migration(c.Operator); h != nil {
		cancel = &h.CancelReason
	} else {
		return false, noSuchOperator(c.Operator)
	}
	if c.Reason == "" {
		return false, &RuleError{"reason", "must be there: people will read it"}
	}
	if err := checkText("reason", c.Reason, MaxReasonBytes); err != nil {
		return false, err
	}
	if *cancel != "" {
		return false, nil
	}
	*cancel = c.Reason
	return true, nil
}

func noSuchOperator(id uint64) error {
	return &RuleError{"operator", fmt.Sprintf("must be in progress; %d is not", id)}
}

// checkText: at most limit bytes of UTF-8 that can be printed.
func checkText(field, s string, limit int) error {
	if len(s) > limit || !utf8.ValidString(s) {
		return &RuleError{field, fmt.Sprintf("must be text of at most %d bytes", limit)}
	}
	for _, r := range s {
		if !unicode.IsPrint(r) {
			return &RuleError{field, fmt.Sprintf("must be one line of printable text; it has %q", r)}
		}
	}
	return nil
}
