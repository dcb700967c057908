package access

import (
	"strings"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

// TestListRanksAcrossPrefixes also checks that the locks of others do not show as a truncation.
func TestListRanksAcrossPrefixes(t *testing.T) {
	r := newRig(t)
	r.apply(`identities {name: "a" certificates: "a" grants {prefix: "b/" verbs: "read"}
		grants {prefix: "e/" verbs: "read"}}`)
	r.call = func(m proto.Message) proto.Message {
		page := new(lockv1.ListResponse)
		for waiters, name := range strings.Fields("e/1 b/1 d/1 e/2 a/1") {
			if strings.HasPrefix(name, m.(*lockv1.ListRequest).Prefix) {
				page.Locks = append(page.Locks, &lockv1.DescribeResponse{Name: name, Waiters: uint64(waiters)})
			}
		}
		return page
	}
	for size, want := range map[uint32]string{2: "e/2 b/1", 3: "e/2 b/1 e/1"} {
		m, err := r.do(certified("a"), &lockv1.ListRequest{PageSize: &size, Order: lockv1.ListOrder_LIST_ORDER_WAITERS})
		page, _ := m.(*lockv1.ListResponse)
		var names []string
		for _, l := range page.GetLocks() {
			names = append(names, l.Name)
		}
		if strings.Join(names, " ") != want || page.GetTruncated() != (size < 3) || !page.GetRestricted() {
			t.Errorf("size %d: got %v, %v, want %s", size, page, err, want)
		}
	}
}
