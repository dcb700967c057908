// Package idem derives idempotency keys, for resources that cannot check a fencing token, such as a payment API.
//
//	req.Header.Set("Idempotency-Key", idem.Key("payout", invoice.ID))
//
// A holder that pauses past its lease may still send its request after the next holder has sent the same request. The
// resource can discard the duplicate only if both requests carry the same key. A key must therefore depend only on the
// work item: never on the fencing token, the client name, the attempt number or the time.
//
// The resource does the deduplication, and only for as long as it retains the key. Record completed work in your own
// store, so that the work is not sent again after the resource has forgotten the key.
package idem

import (
	"crypto/sha256"
	"fmt"
)

// Key returns the idempotency key of an operation, such as "payout", on the work item that id and moreIDs identify.
// Work that is meant to recur needs an identifier for the occurrence, such as the billing period.
//
// The result has the 36-character form of a UUID, which many APIs require. It will never change for the same
// arguments, and other languages can compute it: encode each argument as a netstring ("6:payout,5:INV-7,"), take the
// first 16 bytes of the SHA-256 of their concatenation, and set the version (8) and variant bits of RFC 9562. A key is
// not a secret, since it can be computed from its arguments.
func Key(operation, id string, moreIDs ...string) string {
	var input []byte
	for _, s := range append([]string{operation, id}, moreIDs...) {
		input = fmt.Appendf(input, "%d:%s,", len(s), s)
	}
	sum := sha256.Sum256(input)
	sum[6] = sum[6]&0x0f | 0x80
	sum[8] = sum[8]&0x3f | 0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", sum[:4], sum[4:6], sum[6:8], sum[8:10], sum[10:16])
}
