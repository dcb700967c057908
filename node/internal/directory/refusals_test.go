package directory

import (
	"bytes"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

func TestRefusalsAreBoundedAndPrintable(t *testing.T) {
	text := strings.Repeat("\x1b\n€", 10_000)
	x := &placementv1.Refusal{Name: text, Address: text, Reason: text}
	x.ProtoReflect().SetUnknown(bytes.Repeat([]byte{15 << 3, 1}, 10_000))
	var r Refusals
	r.Record(x)
	got := r.List()[0]
	if b, err := proto.Marshal(got); err != nil || len(b) > 4*MaxExitReason {
		t.Errorf("the refusal has %d bytes; error: %v", len(b), err)
	}
	if strings.ContainsAny(got.Name+got.Address+got.Reason, "\x1b\n") {
		t.Error("the refusal has control characters")
	}
}
