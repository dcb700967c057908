package access

import (
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

func TestNameOwners(t *testing.T) {
	r := newRig(t)
	r.apply(`identities {name: "a" certificates: "a" grants {prefix: "" verbs: "read"}}`)
	p, err := r.Admit(t.Context(), certified("a"), lockv1.LockService_Describe_FullMethodName)
	if err != nil {
		t.Fatal(err)
	}
	for identity, want := range map[string]string{"a": "a", "": "", "removed": shard.OwnerOf("removed").Hex()} {
		l := &lockv1.DescribeResponse{MinHoldOwner: shard.OwnerOf(identity).Hex()}
		p.NameOwners(l)
		if l.MinHoldOwner != want {
			t.Errorf("the owner %q is shown as %q, want %q", identity, l.MinHoldOwner, want)
		}
	}
}
