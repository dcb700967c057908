package placement

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// maxRequests bounds Map.Requests.
const maxRequests = 64

// ErrConflict rejects a requested command whose subject another request has changed since the admin read the map.
var ErrConflict error = &RuleError{
	Field: "request", Rule: "conflicts with a change that another admin has just made, and changed nothing",
}

// Request identifies one call of an admin.
type Request struct {
	// ID is random, and equal in all attempts of the call. It is 0 if the call has none.
	ID uint64
	// Seen is the generation of the map from which the admin decided, or 0 to make the change unconditionally.
	Seen uint64
}

// Entry returns the log entry with which the request proposes c.
func (r Request) Entry(c Command) *placementv1.Command {
	return &placementv1.Command{Kind: entryOf(c).Kind, RequestId: r.ID, SeenGeneration: r.Seen}
}

// Applied returns the record of the last change that the request has made in m, or nil.
func (r Request) Applied(m *placementv1.Map) *placementv1.AppliedRequest {
	for _, a := range slices.Backward(m.GetRequests()) {
		if a.Id == r.ID {
			return a
		}
	}
	return nil
}

// subjectOf names the object that c changes, and reports whether two changes of it conflict. The commands without a
// subject carry their own precondition.
func subjectOf(c Command) (subject string, conflicts bool) {
	switch c := c.(type) {
	case *placementv1.SetNodeStateRequest:
		return fmt.Sprint("node ", c.Node), true
	case *placementv1.SetPinRequest:
		return "pin " + c.Prefix, true
	case *placementv1.RemovePinRequest:
		return "pin " + c.Prefix, true
	case *placementv1.PromotePinCommand:
		return "pin " + c.Request.GetPrefix(), true
	case *placementv1.BeginMoveCommand:
		return fmt.Sprint("replicas ", c.Shard), true
	case *placementv1.RecoverShardCommand:
		return fmt.Sprint("replicas ", c.Shard), true
	case *placementv1.BeginMigrationCommand:
		return fmt.Sprint("names ", c.FromShard), true
	case *placementv1.CancelOperatorRequest:
		return fmt.Sprint("operator ", c.Operator), false
	}
	return "", false
}

// applyEntry applies an entry's command. If an admin requested it, it is applied at most once, however often the call
// is retried, and only if no other request has changed its subject since the admin read the map.
func (m *mutableMap) applyEntry(e *placementv1.Command) (bool, error) {
	c, r := commandOf(e), Request{e.RequestId, e.SeenGeneration}
	if e.GetChangeSettings() != nil && r.ChangeOf(m.Map) != nil {
		return false, nil
	}
	// AddFirstShard only prepares the requested change, and ChangeSettings has its record in Map.changes.
	if r.ID == 0 || e.GetAddFirstShard() != nil || e.GetChangeSettings() != nil {
		return m.apply(c)
	}
	name, conflicts := subjectOf(c)
	record := &placementv1.AppliedRequest{Id: r.ID, Subject: xxhash.Sum64String(name), Generation: m.Generation + 1}
	// The change in question may be among those that are no longer recorded.
	overtaken := len(m.Requests) == maxRequests && m.Requests[0].Generation > r.Seen+1 && r.Applied(m.Map) == nil
	for _, a := range m.Requests {
		if a.Subject == record.Subject && a.Id == r.ID {
			return false, nil
		}
		overtaken = overtaken || a.Subject == record.Subject && a.Generation > r.Seen
	}
	if prefix, isPin := strings.CutPrefix(name, "pin "); isPin && r.Seen != 0 {
		later, _ := lastChangeOf(m.Map, Key{KindPin, prefix}, r.Seen)
		overtaken = overtaken || later.GetActor() != "" || r.Seen < m.ChangesSince
	}
	changed, err := m.apply(c)
	switch {
	case err == nil && !changed:
		return false, nil
	case overtaken && conflicts && r.Seen != 0:
		return false, ErrConflict
	case err != nil:
		return false, err
	}
	switch c := c.(type) {
	case *placementv1.BeginMoveCommand:
		record.Operator = OperatorOf(m.Map, c.Shard).GetId()
	case *placementv1.BeginMigrationCommand:
		record.Migration = MigrationOf(m.Map, c.FromShard)
	}
	m.Requests = append(slices.Clone(m.Requests[max(len(m.Requests)+1-maxRequests, 0):]), record)
	return true, nil
}
