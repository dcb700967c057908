package worker

import (
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/protobuf/proto"
)

func encodeOptions(o *lockv1.HoldOptions) []byte {
	b, err := proto.Marshal(o)
	if err != nil {
		panic(err)
	}
	return b
}

func withOptions(o *lockv1.HoldOptions) func(*nodev1.Acquire) {
	return func(q *nodev1.Acquire) { q.Options = encodeOptions(o) }
}

// An option from a newer gateway must stay out of the log, where it would stop every replica.
func TestUnknownOptionIsNotProposed(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	n := s.waitLeader(1)
	c := s.client(1, 10_000)
	o := &lockv1.HoldOptions{Value: "v"}
	o.ProtoReflect().SetUnknown([]byte{0xf8, 0x07, 1})
	id := s.send(n, c.stream, 1, c.nextAcquire("x", withOptions(o)))
	s.run(50 * milli)
	if r := s.responses[id][0]; reason.Of(r.Failure) != reason.Unimplemented {
		t.Errorf("got %v, want UNIMPLEMENTED", r)
	}
	c.mustAcquire("x")
}
