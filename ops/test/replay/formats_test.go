package replay

import (
	"bytes"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// gate reports whether a leader would keep some part of a command out of the log at a cluster version.
type gate func(version uint32) bool

// formats returns everything that this build can write in a command, by a name that stays the same between builds.
// samples has commands of the lock shards.
func formats(samples []shard.Command) map[string]gate {
	all := make(map[string]gate)
	addMessage(all, new(placementv1.Command).ProtoReflect().Descriptor(), nil)
	gateOf := func(c shard.Command) gate { return func(v uint32) bool { return c.ClusterVersion() > v } }
	for kind := range 256 {
		c := shard.Command{Kind: shard.Kind(kind), Migration: new(shard.Migration)}
		if _, err := shard.DecodeBatch(encode(c)); err == nil {
			all[fmt.Sprint("kind ", kind)] = gateOf(c)
		}
	}
	options := new(lockv1.HoldOptions).ProtoReflect().Descriptor().Fields()
	for i := range options.Len() {
		number := options.Get(i).Number()
		option := protowire.AppendVarint(protowire.AppendTag(nil, number, protowire.VarintType), 1)
		c := shard.Command{Kind: shard.KindAcquire, Options: shard.Options(option)}
		all[fmt.Sprint("option ", number)] = gateOf(c)
	}
	for _, sample := range samples {
		addEncodedFields(all, sample, gateOf)
	}
	return all
}

func encode(c shard.Command) []byte {
	return (&shard.Batch{Commands: []shard.Command{c}}).AppendTo(nil)
}

// addEncodedFields adds the scalar fields of shard.Command that change the encoding of the sample.
func addEncodedFields(all map[string]gate, sample shard.Command, gateOf func(shard.Command) gate) {
	for _, f := range reflect.VisibleFields(reflect.TypeOf(sample)) {
		changed := sample
		switch v := reflect.ValueOf(&changed).Elem().FieldByIndex(f.Index); {
		case f.Name == "Kind" || f.Name == "Options":
		case v.CanInt():
			v.SetInt(v.Int() + 1)
		case v.CanUint():
			v.SetUint(v.Uint() + 1)
		case v.Kind() == reflect.Bool:
			v.SetBool(!v.Bool())
		case v.Kind() == reflect.String:
			v.SetString(v.String() + "x")
		}
		if !bytes.Equal(encode(changed), encode(sample)) {
			all[fmt.Sprintf("field %s of kind %d", f.Name, sample.Kind)] = gateOf(changed)
		}
	}
}

// addMessage adds the fields and enum values of a message that the given fields of placementv1.Command lead to. A
// message can occur in several places, and a name therefore consists of the numbers of the whole path.
func addMessage(all map[string]gate, m protoreflect.MessageDescriptor, parents []protoreflect.FieldDescriptor) {
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		path := append(slices.Clone(parents), f)
		name := "meta"
		for _, step := range path {
			name += fmt.Sprint(" ", step.Number())
		}
		all[name] = gateOfPath(path, protoreflect.Value{})
		if f.IsMap() {
			f = f.MapValue()
		}
		if f.Message() != nil {
			addMessage(all, f.Message(), path)
		} else if f.Enum() != nil {
			for j := range f.Enum().Values().Len() {
				number := f.Enum().Values().Get(j).Number()
				all[fmt.Sprint(name, " value ", number)] = gateOfPath(path, protoreflect.ValueOfEnum(number))
			}
		}
	}
}

// gateOfPath returns the gate of a command with the result of set.
func gateOfPath(path []protoreflect.FieldDescriptor, last protoreflect.Value) gate {
	return func(v uint32) bool {
		c := new(placementv1.Command)
		set(c.ProtoReflect(), path, last)
		return placement.CheckProposal(&placementv1.Map{ClusterVersion: v}, c) != nil
	}
}

// set makes the fields of a path present. If last is valid, it is the value of a singular scalar at the path's end.
func set(m protoreflect.Message, path []protoreflect.FieldDescriptor, last protoreflect.Value) {
	f := path[0]
	var v protoreflect.Value
	switch {
	case f.IsMap():
		v = m.Mutable(f).Map().NewValue()
		m.Mutable(f).Map().Set(f.MapKey().Default().MapKey(), v)
	case f.IsList():
		v = m.Mutable(f).List().NewElement()
		m.Mutable(f).List().Append(v)
	case f.Message() != nil:
		v = m.Mutable(f)
	case last.IsValid():
		m.Set(f, last)
	default:
		m.Set(f, nonZero(f))
	}
	if len(path) > 1 {
		set(v.Message(), path[1:], last)
	}
}

func nonZero(f protoreflect.FieldDescriptor) protoreflect.Value {
	switch f.Kind() {
	case protoreflect.BoolKind:
		return protoreflect.ValueOf(true)
	case protoreflect.StringKind:
		return protoreflect.ValueOf("x")
	case protoreflect.BytesKind:
		return protoreflect.ValueOf([]byte("x"))
	}
	return protoreflect.ValueOf(reflect.ValueOf(1).Convert(reflect.TypeOf(f.Default().Interface())).Interface())
}

// samples returns a recorded command of each kind, with and without a registration.
func (r recording) samples() []shard.Command {
	byShape := make(map[string]shard.Command)
	for _, l := range r.Logs {
		for _, e := range l.Entries {
			if b, err := shard.DecodeBatch(e.Data); err == nil && !l.Meta {
				for _, c := range b.Commands {
					byShape[fmt.Sprint(c.Kind, c.Registration == 0)] = c
				}
			}
		}
	}
	return slices.Collect(maps.Values(byShape))
}

// TestNewFormatsAreGated requires that whatever a recording build did not know stays out of the log at its version. Its
// replicas would stop at such an entry, and again after every restart.
func TestNewFormatsAreGated(t *testing.T) {
	eachRecording(t, func(t *testing.T, r recording) {
		if len(r.Known) == 0 { // the build cannot run beside later builds
			return
		}
		all := formats(r.samples())
		for _, name := range slices.Sorted(maps.Keys(all)) {
			if known, gated := slices.Contains(r.Known, name), all[name](r.Version); !known && !gated {
				t.Errorf("%s is not gated, although version %d lacks it: see docs/internals/formats.md",
					name, r.Version)
			} else if known && gated {
				t.Errorf("%s is gated, although version %d has it", name, r.Version)
			}
		}
		for _, name := range r.Known {
			if all[name] == nil && !strings.HasPrefix(name, "field ") { // a field of a Go struct can be renamed
				t.Errorf("%s is gone, although logs of version %d have it", name, r.Version)
			}
		}
	})
}

// TestEncodingIsUnchanged requires that this build writes each recorded command of a lock shard as the recording build
// did.
func TestEncodingIsUnchanged(t *testing.T) {
	eachRecording(t, func(t *testing.T, r recording) {
		for _, l := range r.Logs {
			for _, e := range l.Entries {
				if l.Meta || len(e.Data) == 0 {
					continue
				}
				if b, err := shard.DecodeBatch(e.Data); err != nil || !bytes.Equal(b.AppendTo(nil), e.Data) {
					t.Fatalf("the encoding has changed for %.2000s", l.describe(e))
				}
			}
		}
	})
}
