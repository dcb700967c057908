package core

import (
	"cmp"
	"fmt"
	"unicode/utf8"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// checkOptions validates the options of an acquire. It rejects an unknown option, because the client would otherwise
// rely on a property that its hold lacks.
func checkOptions(o *lockv1.HoldOptions, mode lockv1.Mode) *lockv1.Failure {
	switch {
	case len(o.ProtoReflect().GetUnknown()) > 0:
		return fail(codes.Unimplemented, reason.Unimplemented, "options", "must be known to this gateway",
			"this gateway does not implement an option of the acquire; upgrade the servers before the clients")
	case o.MinHoldMs > 0 && mode != lockv1.Mode_MODE_EXCLUSIVE:
		return invalid("min_hold_ms", "is for exclusive locks only")
	case len(o.Value) > lockv1.MaxValueBytes || !utf8.ValidString(o.Value):
		return invalid("value", fmt.Sprintf("must be at most %d bytes of UTF-8 (is %d bytes)",
			lockv1.MaxValueBytes, len(o.Value)))
	}
	return cmp.Or(checkMillis("lock_delay_ms", o.LockDelayMs, lockv1.MaxLockDelay),
		checkMillis("min_hold_ms", o.MinHoldMs, lockv1.MaxMinHold))
}

// encodeOptions validates and encodes the options of an acquire, which may be nil. Equal options have equal encodings
// at every gateway, because a retry with a request ID must repeat them.
func encodeOptions(o *lockv1.HoldOptions, mode lockv1.Mode) (shard.Options, *lockv1.Failure) {
	if o == nil {
		return "", nil
	}
	if f := checkOptions(o, mode); f != nil {
		return "", f
	}
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(o)
	if err != nil {
		return "", invalid("options", "must be valid: "+err.Error())
	}
	return shard.Options(b), nil
}

// firstOption returns the name of the first option that is set.
func firstOption(o *lockv1.HoldOptions) string {
	m := o.ProtoReflect()
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		if m.Has(fields.Get(i)) {
			return string(fields.Get(i).Name())
		}
	}
	return ""
}
