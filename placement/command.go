package placement

import (
	"errors"
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// MaxCommandBytes bounds the encoded size of a command.
const MaxCommandBytes = 256 << 10

// Command is one change to the map: a *placementv1.Command, or one of the messages that it can contain. This package
// never modifies a command. A new one needs a field in command.proto, a case in mutableMap.apply and an entry in
// fieldVersions.
type Command = proto.Message

// apply modifies m and reports whether anything changed. After an error, which is a *RuleError, m must be discarded.
func (m *mutableMap) apply(c Command) (changed bool, err error) {
	switch c := c.(type) {
	case *placementv1.Command:
		return m.applyEntry(c)
	case *placementv1.UpdateNodeCommand:
		return m.updateNode(c)
	case *placementv1.AddNodeCommand:
		return m.addNode(c)
	case *placementv1.RemoveNodeCommand:
		return m.removeNode(c)
	case *placementv1.ClearSurplusCommand:
		return m.clearSurplus(c)
	case *placementv1.SetNodeStateRequest:
		return m.setNodeState(c)
	case *placementv1.BeginMoveCommand:
		return m.beginMove(c)
	case *placementv1.EndMoveCommand:
		return m.endMove(c)
	case *placementv1.CancelOperatorRequest:
		return m.cancelOperator(c)
	case *placementv1.UpdateSettingsRequest:
		return m.updateSettings(c)
	case *placementv1.ChangeSettingsRequest:
		return m.changeSettings(c)
	case *placementv1.BeginMigrationCommand:
		return m.beginMigration(c)
	case *placementv1.RecordMigrationCommand:
		return m.recordMigration(c)
	case *placementv1.RecoverShardCommand:
		return m.recoverShard(c)
	case *placementv1.SetPinRequest:
		return m.setPin(c)
	case *placementv1.RemovePinRequest:
		return m.removePin(c)
	case *placementv1.PromotePinCommand:
		return m.promotePin(c)
	case *placementv1.EndAssignmentCommand:
		return m.endAssignment(c)
	case *placementv1.AddFirstShardCommand:
		return m.addFirstShard(c)
	case *placementv1.RemoveRegionRequest:
		return m.removeRegion(c)
	case *placementv1.FinalizeUpgradeCommand:
		return m.finalizeUpgrade(c)
	}
	return false, ruleErrorf("command", "must be a placement command, not %T", c)
}

// entryOf returns the log entry that contains c. It is empty if c is not a command.
func entryOf(c Command) *placementv1.Command {
	if e, ok := c.(*placementv1.Command); ok {
		return e
	}
	e := new(placementv1.Command)
	fields := e.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); f.Message() == c.ProtoReflect().Descriptor() {
			e.ProtoReflect().Set(f, protoreflect.ValueOfMessage(c.ProtoReflect()))
		}
	}
	return e
}

// commandOf is the inverse of entryOf. It returns nil for an empty entry.
func commandOf(e *placementv1.Command) Command {
	r := e.ProtoReflect()
	if f := r.WhichOneof(r.Descriptor().Oneofs().ByName("kind")); f != nil {
		return r.Get(f).Message().Interface()
	}
	return nil
}

// EncodeCommand encodes c deterministically as a log entry, which is never empty. It fails unless DecodeCommand accepts
// the result, because an undecodable entry would stop every replica, and again after each restart.
//
// An entry without a proposer has another meaning, so a command that names none gets the proposer 1.
func EncodeCommand(c Command) ([]byte, error) {
	e := proto.CloneOf(entryOf(c))
	e.Proposer = max(e.Proposer, 1)
	data, err := proto.MarshalOptions{Deterministic: true}.Marshal(e)
	if err == nil {
		_, err = DecodeCommand(data)
	}
	return data, err
}

// DecodeCommand decodes a log entry. An error means that the entry is corrupt or was written by a newer build; a
// replica must then stop rather than skip it.
func DecodeCommand(data []byte) (*placementv1.Command, error) {
	if len(data) > MaxCommandBytes {
		return nil, fmt.Errorf("placement command has %d bytes, the limit is %d", len(data), MaxCommandBytes)
	}
	e := new(placementv1.Command)
	if err := proto.Unmarshal(data, e); err != nil {
		return nil, fmt.Errorf("placement command is corrupt: %w", err)
	}
	// Sizes are compared rather than bytes because protobuf does not guarantee the same field order across versions.
	if e.Kind == nil || hasUnknownFields(e) || proto.Size(e) != len(data) {
		return nil, errors.New("placement command has unknown or redundant fields: run the build that wrote it, or " +
			"a newer one")
	}
	return e, nil
}

// hasUnknownFields reports whether m has unknown fields at any depth.
func hasUnknownFields(m proto.Message) (found bool) {
	walk(m, func(s protopath.Step, _ protoreflect.Value) {
		found = found || s.Kind() == protopath.UnknownAccessStep
	})
	return found
}

// walk visits everything that is set in m, at any depth and in no particular order.
func walk(m proto.Message, visit func(protopath.Step, protoreflect.Value)) {
	_ = protorange.Range(m.ProtoReflect(), func(v protopath.Values) error { // it only returns this function's errors
		visit(v.Index(-1).Step, v.Index(-1).Value)
		return nil
	})
}
