package rpc

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// The bubble also fails the test if a handler outlives its call.
func TestPipe(t *testing.T) {
	type stream = Stream[lockv1.Call, lockv1.Call]
	errEnd := errors.New("end")
	echo := func(s stream) error {
		for {
			m, err := s.Recv()
			if err != nil {
				return err
			}
			m.GetRelease().Seq++
			_ = s.Send(m)
		}
	}
	synctest.Test(t, func(t *testing.T) {
		sent := &lockv1.Call{Request: &lockv1.Call_Release{Release: &lockv1.ReleaseRequest{Seq: 1}}}
		ctx, cancel := context.WithCancelCause(t.Context())
		s := Pipe(ctx, echo)
		_ = s.Send(sent)
		if got, err := s.Recv(); got.GetRelease().GetSeq() != 2 || sent.GetRelease().Seq != 1 {
			t.Errorf("sent %v and received %v, %v; want seqs 1 and 2", sent, got, err)
		}
		_ = s.Send(sent) // leaves the handler blocked in Send
		synctest.Wait()
		cancel(errEnd)
		if s.Send(sent) != errEnd {
			t.Error("Send did not fail with the context's cause")
		}
		for result, want := range map[error]error{nil: io.EOF, errEnd: errEnd} {
			if _, err := Pipe(t.Context(), func(stream) error { return result }).Recv(); err != want {
				t.Errorf("the handler returned %v, and Recv %v", result, err)
			}
		}
	})
}
