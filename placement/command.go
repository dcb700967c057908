package placement

import (
	"errors"
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// MaxCommandBytes bounds the encoded size of a command.
const MaxCommandBytes = 256 << 10

// Command is one change to the map. A new command needs a message in command.proto and a case in commandFromProto,
// and must implement gatedCommand.
type Command interface {
	toProto() *placementv1.Command
	// apply modifies m and reports whether anything changed. After an error, which is a *RuleError, m must be
	// discarded.
	apply(m *mutableMap) (changed bool, err error)
}

// EncodeCommand encodes c deterministically as a log entry. The result is never empty.
func EncodeCommand(c Command) []byte { return marshal(c.toProto()) }

// DecodeCommand decodes a log entry. An error means that the entry is corrupt or was written by a newer build; a
// replica must then stop rather than skip it.
func DecodeCommand(data []byte) (Command, error) {
	if len(data) > MaxCommandBytes {
		return nil, fmt.Errorf("placement command has %d bytes, the limit is %d", len(data), MaxCommandBytes)
	}
	var msg placementv1.Command
	if err := proto.Unmarshal(data, &msg); err != nil {
		return nil, fmt.Errorf("placement command is corrupt: %w", err)
	}
	// Detect unknown fields at any depth: converting to a Command and back drops them, which shrinks the
	// encoding. Sizes are compared rather than bytes because protobuf does not guarantee the same field order
	// across versions.
	c := commandFromProto(&msg)
	if c == nil || proto.Size(c.toProto()) != len(data) {
		return nil, errors.New("placement command has unknown or redundant fields: run the build that wrote it, or " +
			"a newer one")
	}
	return c, nil
}

// commandFromProto converts msg, or returns nil if its kind is unknown.
func commandFromProto(msg *placementv1.Command) Command {
	switch kind := msg.Kind.(type) {
	case *placementv1.Command_UpdateNode:
		c := kind.UpdateNode
		return UpdateNode{
			Node: c.Node, Address: c.Address, HTTPAddress: c.HttpAddress,
			GatewayAddress: c.GatewayAddress, Zone: c.Zone,
		}
	case *placementv1.Command_AddNode:
		c := kind.AddNode
		return AddNode{
			Nonce: c.Nonce, Name: c.Name, Address: c.Address,
			HTTPAddress: c.HttpAddress, GatewayAddress: c.GatewayAddress, Region: c.Region,
			Zone: c.Zone, Replaces: c.Replaces,
		}
	case *placementv1.Command_RemoveNode:
		c := kind.RemoveNode
		return RemoveNode{Node: c.Node}
	case *placementv1.Command_SetNodeState:
		c := kind.SetNodeState
		return SetNodeState{Node: c.Node, State: c.State}
	case *placementv1.Command_BeginMove:
		c := kind.BeginMove
		return BeginMove{
			Shard: c.Shard, Leave: c.RemoveReplicas, Join: c.AddNodes,
			Actor: c.Actor, Reason: c.Reason, StartedUnixMS: c.StartedUnixMs,
		}
	case *placementv1.Command_EndMove:
		c := kind.EndMove
		return EndMove{Operator: c.Operator, Removed: c.RemovedReplicas}
	case *placementv1.Command_CancelOperator:
		c := kind.CancelOperator
		return CancelOperator{Operator: c.Operator, Reason: c.Reason}
	case *placementv1.Command_UpdateBalance:
		c := kind.UpdateBalance
		return UpdateBalance{
			PausedBy: c.PausedBy, PauseReason: c.PauseReason, ReplaceAfterMS: c.ReplaceAfterMs,
			MaxIncomingPerNode: c.MaxIncomingPerNode, MaxOperators: c.MaxOperators, Replicas: c.Replicas,
		}
	case *placementv1.Command_UpdateSettings:
		c := kind.UpdateSettings
		return UpdateSettings{Sections: withoutUnknownFields(c.Sections), ExpectedVersion: c.ExpectedVersion}
	case *placementv1.Command_BeginMigration:
		c := kind.BeginMigration
		return BeginMigration{
			Kind: c.Kind, From: c.FromShard, To: c.ToShard,
			Names: selectorsFromProto(c.Names), BootstrapNode: c.BootstrapNode, Actor: c.Actor,
			Reason: c.Reason, StartedUnixMS: c.StartedUnixMs,
		}
	case *placementv1.Command_RecordMigration:
		c := kind.RecordMigration
		return RecordMigration{
			Migration: c.Migration, Moved: selectorsFromProto(c.Moved), Completed: c.Completed,
		}
	case *placementv1.Command_RecoverShard:
		c := kind.RecoverShard
		return RecoverShard{Shard: c.Shard, Replica: c.Replica}
	case *placementv1.Command_SetPin:
		c := kind.SetPin
		return SetPin{
			Prefix: c.Prefix, Region: c.Region, Fallbacks: regionsFromProto(c.Fallbacks),
			Automatic: c.Automatic, Actor: c.Actor, Reason: c.Reason,
		}
	case *placementv1.Command_RemovePin:
		c := kind.RemovePin
		return RemovePin{Prefix: c.Prefix}
	case *placementv1.Command_PromotePin:
		c := kind.PromotePin
		return PromotePin{
			Prefix: c.Prefix, Region: c.Region, From: c.FromShards,
			Actor: c.Actor, Reason: c.Reason,
		}
	case *placementv1.Command_RemoveRegion:
		return RemoveRegion{Region: kind.RemoveRegion.Region}
	case *placementv1.Command_FinalizeUpgrade:
		c := kind.FinalizeUpgrade
		return FinalizeUpgrade{Version: c.Version, NextNodeID: c.NextNodeId}
	case *placementv1.Command_EndAssignment:
		c := kind.EndAssignment
		return EndAssignment{Shard: c.Shard, Assignment: c.Assignment}
	}
	return nil
}

func (c UpdateNode) toProto() *placementv1.Command {
	return &placementv1.Command{
		Kind: &placementv1.Command_UpdateNode{
			UpdateNode: &placementv1.UpdateNodeCommand{
				Node: c.Node, Address: c.Address, HttpAddress: c.HTTPAddress,
				GatewayAddress: c.GatewayAddress, Zone: c.Zone,
			},
		},
	}
}

func (c AddNode) toProto() *placementv1.Command {
	return &placementv1.Command{
		Kind: &placementv1.Command_AddNode{
			AddNode: &placementv1.AddNodeCommand{
				Nonce: c.Nonce, Name: c.Name, Address: c.Address,
				HttpAddress: c.HTTPAddress, GatewayAddress: c.GatewayAddress, Region: c.Region,
				Zone: c.Zone, Replaces: c.Replaces,
			},
		},
	}
}

func (c RemoveNode) toProto() *placementv1.Command {
	return &placementv1.Command{
		Kind: &placementv1.Command_RemoveNode{
			RemoveNode: &placementv1.RemoveNodeCommand{Node: c.Node},
		},
	}
}

func (c SetNodeState) toProto() *placementv1.Command {
	return &placementv1.Command{
		Kind: &placementv1.Command_SetNodeState{
			SetNodeState: &placementv1.SetNodeStateCommand{Node: c.Node, State: c.State},
		},
	}
}

func (c BeginMove) toProto() *placementv1.Command {
	return &placementv1.Command{
		Kind: &placementv1.Command_BeginMove{
			BeginMove: &placementv1.BeginMoveCommand{
				Shard: c.Shard, RemoveReplicas: c.Leave, AddNodes: c.Join,
				Actor: c.Actor, Reason: c.Reason, StartedUnixMs: c.StartedUnixMS,
			},
		},
	}
}

func (c EndMove) toProto() *placementv1.Command {
	return &placementv1.Command{
		Kind: &placementv1.Command_EndMove{
			EndMove: &placementv1.EndMoveCommand{Operator: c.Operator, RemovedReplicas: c.Removed},
		},
	}
}

func (c CancelOperator) toProto() *placementv1.Command {
	return &placementv1.Command{
		Kind: &placementv1.Command_CancelOperator{
			CancelOperator: &placementv1.CancelOperatorCommand{Operator: c.Operator, Reason: c.Reason},
		},
	}
}

func (c UpdateBalance) toProto() *placementv1.Command {
	return &placementv1.Command{
		Kind: &placementv1.Command_UpdateBalance{
			UpdateBalance: &placementv1.UpdateBalanceCommand{
				PausedBy: c.PausedBy, PauseReason: c.PauseReason, ReplaceAfterMs: c.ReplaceAfterMS,
				MaxIncomingPerNode: c.MaxIncomingPerNode, MaxOperators: c.MaxOperators, Replicas: c.Replicas,
			},
		},
	}
}

func (c UpdateSettings) toProto() *placementv1.Command {
	return &placementv1.Command{
		Kind: &placementv1.Command_UpdateSettings{
			UpdateSettings: &placementv1.UpdateSettingsCommand{
				Sections: c.Sections, ExpectedVersion: c.ExpectedVersion,
			},
		},
	}
}

func (c BeginMigration) toProto() *placementv1.Command {
	return &placementv1.Command{
		Kind: &placementv1.Command_BeginMigration{
			BeginMigration: &placementv1.BeginMigrationCommand{
				Kind: c.Kind, FromShard: c.From, ToShard: c.To,
				Names: selectorsToProto(c.Names), BootstrapNode: c.BootstrapNode, Actor: c.Actor,
				Reason: c.Reason, StartedUnixMs: c.StartedUnixMS,
			},
		},
	}
}

func (c RecordMigration) toProto() *placementv1.Command {
	return &placementv1.Command{
		Kind: &placementv1.Command_RecordMigration{
			RecordMigration: &placementv1.RecordMigrationCommand{
				Migration: c.Migration, Moved: selectorsToProto(c.Moved), Completed: c.Completed,
			},
		},
	}
}

func (c RecoverShard) toProto() *placementv1.Command {
	return &placementv1.Command{
		Kind: &placementv1.Command_RecoverShard{
			RecoverShard: &placementv1.RecoverShardCommand{Shard: c.Shard, Replica: c.Replica},
		},
	}
}

func (c SetPin) toProto() *placementv1.Command {
	return &placementv1.Command{
		Kind: &placementv1.Command_SetPin{
			SetPin: &placementv1.SetPinCommand{
				Prefix: c.Prefix, Region: c.Region, Fallbacks: regionsToProto(c.Fallbacks),
				Automatic: c.Automatic, Actor: c.Actor, Reason: c.Reason,
			},
		},
	}
}

func (c RemovePin) toProto() *placementv1.Command {
	return &placementv1.Command{
		Kind: &placementv1.Command_RemovePin{
			RemovePin: &placementv1.RemovePinCommand{Prefix: c.Prefix},
		},
	}
}

func (c PromotePin) toProto() *placementv1.Command {
	return &placementv1.Command{
		Kind: &placementv1.Command_PromotePin{
			PromotePin: &placementv1.PromotePinCommand{
				Prefix: c.Prefix, Region: c.Region, FromShards: c.From,
				Actor: c.Actor, Reason: c.Reason,
			},
		},
	}
}

func (c EndAssignment) toProto() *placementv1.Command {
	return &placementv1.Command{
		Kind: &placementv1.Command_EndAssignment{
			EndAssignment: &placementv1.EndAssignmentCommand{Shard: c.Shard, Assignment: c.Assignment},
		},
	}
}

func selectorsToProto(list []shard.Selector) (out []*placementv1.CommandSelector) {
	for _, s := range list {
		out = append(out, &placementv1.CommandSelector{
			Prefix: s.Prefix, Excluded: s.Excluded, HashFirst: s.HashFirst, HashLast: s.HashLast,
		})
	}
	return out
}

func selectorsFromProto(list []*placementv1.CommandSelector) (out []shard.Selector) {
	for _, s := range list {
		out = append(out, shard.Selector{
			Prefix: s.Prefix, Excluded: s.Excluded, HashFirst: s.HashFirst, HashLast: s.HashLast,
		})
	}
	return out
}

func regionsToProto(regions []string) *placementv1.CommandRegions {
	if regions == nil {
		return nil
	}
	return &placementv1.CommandRegions{Regions: regions}
}

func regionsFromProto(msg *placementv1.CommandRegions) []string {
	if msg == nil {
		return nil
	}
	return append([]string{}, msg.Regions...) // non-nil even if empty: nil means "leave unchanged"
}
