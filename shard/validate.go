package shard

import (
	"cmp"
	"fmt"
)

// Validate returns a *RuleError if a client's command is malformed. The state machine rejects such a command with
// StatusInvalid. A leader calls Validate first, to keep the command out of the log.
func (c *Command) Validate() error {
	switch c.Kind {
	case KindAcquire:
		return cmp.Or(ValidateName(c.Name), validateID(c.Acquire), c.validateSender(),
			require(validModeArgs(c), "mode", "must be exclusive, shared, or counted with 1 to limit permits"),
			inRange("wait_ms", c.Wait, 0, MaxWait), c.Options.validate(c.Mode),
			c.Options.ValidateReservation(c.Mode, c.MayWait() || c.Provisional))
	case KindCancel, KindConfirm:
		return cmp.Or(ValidateName(c.Name), validateID(c.Acquire), c.validateSender())
	case KindRelease:
		switch {
		case c.Acquire != AcquireID{}:
			return cmp.Or(ValidateName(c.Name), validateID(c.Acquire), c.validateSender())
		case c.NamesSession():
			return cmp.Or(ValidateName(c.Name), c.validateSender())
		}
		return ValidateName(c.Name)
	case KindClose:
		return cmp.Or(c.validateAudit(), c.validateSender())
	case KindForceRelease:
		return cmp.Or(ValidateName(c.Name), c.validateAudit())
	case KindTakeOver:
		return cmp.Or(ValidateName(c.Name), require(c.Token != 0, "token", "must not be 0"), ValidateClient(c.Client),
			c.validateAudit(), c.Options.validate(Exclusive),
			require(c.Options.Reserves(), "options", "must have a reservation_key and no claim"),
			c.Options.ValidateReservation(Exclusive, false))
	case KindSetLimit:
		return cmp.Or(ValidateName(c.Name), require(c.Limit != 0, "limit", "must not be 0"))
	case KindSetMinHold:
		return cmp.Or(ValidateName(c.Name), inRange("min_hold_ms", c.MinHoldLeft, 0, MaxMinHold),
			require(c.MinHoldSeq != 0, "seq", "must not be 0"))
	}
	return nil
}

// NamesSession reports whether the command identifies its sender by Session instead of by Registration.
func (c *Command) NamesSession() bool { return c.Registration == 0 && c.Session != SessionID{} }

func (c *Command) validateSender() error {
	if c.Nonce > MaxNonce {
		return require(false, "nonce", "must be below 2^53")
	}
	if c.Registration != 0 {
		return nil
	}
	return cmp.Or(require(c.Session != SessionID{}, "session_id", "must be set and not all zero"),
		ValidateClient(c.Client), inRange("ttl_ms", c.TTL, MinTTL, MaxTTL))
}

func (c *Command) validateAudit() error {
	return cmp.Or(atMost("actor", c.Actor, MaxText), atMost("reason", c.Comment, MaxText))
}

// validID reports whether exactly one of Seq and RequestID is set.
func validID(id AcquireID) bool { return (id.Seq != 0) != (id.RequestID != [16]byte{}) }

func validateID(id AcquireID) error {
	return require(validID(id), "id", "must have either seq or request_id")
}

func require(ok bool, field, rule string) error {
	if ok {
		return nil
	}
	return &RuleError{Field: field, Rule: rule, Got: "an invalid value"}
}

// inRange checks a duration in nanoseconds, and reports it in milliseconds.
func inRange(field string, d, least, most int64) error {
	if d >= least && d <= most {
		return nil
	}
	rule := fmt.Sprintf("must be %d to %d", least/millisecond, most/millisecond)
	return &RuleError{Field: field, Rule: rule, Got: fmt.Sprint(d / millisecond)}
}

func atMost(field, s string, limit int) error {
	if len(s) <= limit {
		return nil
	}
	return &RuleError{Field: field, Rule: fmt.Sprintf("must have at most %d bytes", limit), Got: fmt.Sprint(len(s))}
}
