package placement

import (
	"encoding/binary"
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// commandFormat is the first byte of every command. A newer format must be
// told apart from damage, so it is checked before anything else.
const commandFormat = 1

// MaxCommandBytes bounds one command.
const MaxCommandBytes = 64 << 10

// Kind is the kind of a command. The numbers are stored in logs: never reuse
// or renumber one.
type Kind uint8

// Kinds of commands.
const (
	KindUpdateNode      Kind = 1
	KindAddNode         Kind = 2
	KindRemoveNode      Kind = 3
	KindSetNodeState    Kind = 4
	KindBeginMove       Kind = 5
	KindEndMove         Kind = 6
	KindCancelOperator  Kind = 7
	KindUpdateBalance   Kind = 8
	KindBeginMigration  Kind = 9
	KindRecordMigration Kind = 10
	KindRecoverShard    Kind = 11
	KindSetPin          Kind = 12
	KindRemovePin       Kind = 13
	KindPromotePin      Kind = 14
	KindEndAssignment   Kind = 15
)

// Command is one change of the map.
type Command interface {
	kind() Kind
	appendTo(dst []byte) []byte
	// apply changes m, or rejects with a *RuleError and leaves m to be thrown
	// away. changed false: nothing to do.
	apply(m *mutableMap) (changed bool, err error)
}

// UpdateNode tells the cluster where a node is now. A nil field stays as it
// is. Repeating it changes nothing.
type UpdateNode struct {
	Node uint64
	// Address is host:port of the node's internal listener; never empty.
	Address *string
	// HTTPAddress is host:port of the node's own gateway's HTTP listener; empty
	// when it runs none.
	HTTPAddress *string
	// GatewayAddress is the same for gRPC.
	GatewayAddress *string
	// Zone is 1 to 64 bytes, or empty. Spread is not checked here: the map says
	// where a node is, and planners put right what follows from it.
	Zone *string
}

// EncodeCommand returns the command as the bytes of a log entry.
func EncodeCommand(c Command) []byte {
	b := []byte{commandFormat, byte(c.kind())}
	return c.appendTo(b)
}

// DecodeCommand reads a command. Every error means that this build can't apply the
// entry; the host must stop.
func DecodeCommand(data []byte) (Command, error) {
	if len(data) > MaxCommandBytes {
		return nil, fmt.Errorf("placement command has %d bytes, at most %d are legal: the log is damaged", len(data), MaxCommandBytes)
	}
	if len(data) < 2 {
		return nil, fmt.Errorf("placement command has %d bytes, too few for a format and a kind: the log is damaged", len(data))
	}
	if data[0] != commandFormat {
		return nil, fmt.Errorf("placement command has format %d, this build knows %d: run the build that wrote it, or a newer one", data[0], commandFormat)
	}
	r := &reader{b: data[2:]}
	var c Command
	switch k := Kind(data[1]); k {
	case KindUpdateNode:
		c = UpdateNode{Node: r.uvarint(), Address: r.optional(), HTTPAddress: r.optional(), GatewayAddress: r.optional(), Zone: r.optional()}
	case KindAddNode:
		c = AddNode{
			Nonce: r.uvarint(), Name: r.string(), Address: r.string(), HTTPAddress: r.string(),
			GatewayAddress: r.string(), Region: r.string(), Zone: r.string(),
		}
	case KindRemoveNode:
		c = RemoveNode{Node: r.uvarint()}
	case KindSetNodeState:
		c = SetNodeState{Node: r.uvarint(), State: placementv1.NodeState(r.uint32())}
	case KindBeginMove:
		c = BeginMove{
			Shard: r.uint32(), Leave: r.uvarints(), Join: r.uvarints(),
			Reason: r.string(), By: r.string(), StartedUnixMS: r.uvarint(),
		}
	case KindEndMove:
		c = EndMove{Operator: r.uvarint(), Gone: r.uvarints()}
	case KindCancelOperator:
		c = CancelOperator{Operator: r.uvarint(), Reason: r.string()}
	case KindUpdateBalance:
		c = UpdateBalance{
			PausedBy: r.optional(), PauseReason: r.optional(), ReplaceAfterMS: r.optionalUvarint(),
			IncomingPerNode: r.optionalUvarint(), OperatorsInAll: r.optionalUvarint(), Replicas: r.optionalUvarint(),
		}
	case KindBeginMigration:
		c = BeginMigration{
			Kind: placementv1.MigrationKind(r.uint32()), From: r.uint32(), To: r.uint32(), Names: r.selectors(), Founder: r.uvarint(),
			Reason: r.string(), By: r.string(), StartedUnixMS: r.uvarint(),
		}
	case KindRecordMigration:
		c = RecordMigration{Migration: r.uvarint(), Moved: r.selectors(), Over: r.set()}
	case KindRecoverShard:
		c = RecoverShard{Shard: r.uint32(), Replica: r.uvarint()}
	case KindSetPin:
		c = SetPin{Prefix: r.string(), Region: r.string(), Fallbacks: r.optionalStrings(), Automatic: r.optionalBool(), By: r.string(), Reason: r.string()}
	case KindRemovePin:
		c = RemovePin{Prefix: r.string()}
	case KindPromotePin:
		p := PromotePin{Prefix: r.string(), Region: r.string()}
		for range r.count() {
			p.From = append(p.From, r.uint32())
		}
		p.By, p.Reason = r.string(), r.string()
		c = p
	case KindEndAssignment:
		c = EndAssignment{Shard: r.uint32(), Assignment: r.uvarint()}
	default:
		return nil, fmt.Errorf("placement command has unknown kind %d: run the build that wrote it, or a newer one", k)
	}
	if r.bad || len(r.b) != 0 {
		return nil, fmt.Errorf("placement command of kind %d is malformed: the log is damaged", data[1])
	}
	return c, nil
}

func (UpdateNode) kind() Kind { return KindUpdateNode }

func (c UpdateNode) appendTo(dst []byte) []byte {
	dst = binary.AppendUvarint(dst, c.Node)
	dst = appendOptional(dst, c.Address)
	dst = appendOptional(dst, c.HTTPAddress)
	dst = appendOptional(dst, c.GatewayAddress)
	return appendOptional(dst, c.Zone)
}

func (c UpdateNode) apply(m *mutableMap) (bool, error) {
	n := m.node(c.Node)
	if n == nil {
		return false, noSuchNode(c.Node)
	}
	changed := false
	set := func(dst *string, v *string) {
		if v != nil && *v != *dst {
			*dst, changed = *v, true
		}
	}
	if c.Address != nil {
		if err := checkAddress("address", *c.Address, false); err != nil {
			return false, err
		}
		for _, o := range m.Nodes {
			if o.Id != c.Node && o.Address == *c.Address {
				return false, &RuleError{Field: "address", Rule: fmt.Sprintf("must be unique; %s is that of node %s", *c.Address, o.Name)}
			}
		}
	}
	if c.HTTPAddress != nil {
		if err := checkAddress("http_address", *c.HTTPAddress, true); err != nil {
			return false, err
		}
	}
	if c.GatewayAddress != nil {
		if err := checkAddress("gateway_address", *c.GatewayAddress, true); err != nil {
			return false, err
		}
	}
	if c.Zone != nil {
		if err := checkLabel("zone", *c.Zone, true); err != nil {
			return false, err
		}
	}
	set(&n.Address, c.Address)
	set(&n.HttpAddress, c.HTTPAddress)
	set(&n.GatewayAddress, c.GatewayAddress)
	set(&n.Zone, c.Zone)
	return changed, nil
}
