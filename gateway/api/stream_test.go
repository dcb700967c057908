package api

import (
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

func checkOneof[M proto.Message](t *testing.T, m M, get func(M) proto.Message) {
	message := m.ProtoReflect()
	fields := message.Descriptor().Oneofs().Get(0).Fields()
	for i := range fields.Len() {
		want := message.Mutable(fields.Get(i)).Message().Interface()
		if fields.Get(i).Name() == "failure" {
			want = nil
		}
		if got := get(m); got != want {
			t.Errorf("%s: got %T, want %T", fields.Get(i).FullName(), got, want)
		}
	}
}

func TestEveryCallAndReplyIsKnown(t *testing.T) {
	checkOneof(t, new(lockv1.Call), RequestOf)
	checkOneof(t, new(lockv1.Reply), ResponseOf)
}

func TestPending(t *testing.T) {
	var p Pending[uint64]
	for id := range uint64(2 * maxPending) {
		p.Add(id, id)  // the first has the zero value
		p.Add(1, 1+id) // a duplicate, except at first
	}
	if len(p.byID) != maxPending {
		t.Fatalf("%d calls are tracked, want %d", len(p.byID), maxPending)
	}
	for id := range uint64(maxPending) + 1 {
		if first, second := p.Take(id), p.Take(id); first != id || second != 0 {
			t.Fatalf("call %d has the state %d, and then %d", id, first, second)
		}
	}
	if p.peak > minShrunkPending {
		t.Errorf("the empty table still has room for %d calls", p.peak)
	}
}
