package placement

import (
	"errors"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

func TestRequested(t *testing.T) {
	m := threeRegions(t, 1).Map()
	seen := m.Generation
	apply := func(id, seen uint64, c Command, want error) {
		t.Helper()
		decoded, err := DecodeCommand(encode(t, Request{ID: id, Seen: seen}.Entry(c)))
		if err == nil {
			m, err = Preview(m, decoded)
		}
		if !errors.Is(err, want) {
			t.Fatalf("request %d, %+v: got %v, want %v", id, c, err, want)
		}
	}
	drain := &placementv1.SetNodeStateRequest{Node: 1, State: placementv1.NodeState_NODE_STATE_DRAINING}
	undrain := &placementv1.SetNodeStateRequest{Node: 1, State: placementv1.NodeState_NODE_STATE_ACTIVE}
	apply(1, seen, drain, nil)
	apply(2, seen, drain, nil) // another admin wants the same
	apply(3, seen, undrain, ErrConflict)
	apply(4, m.Generation, undrain, nil)
	apply(1, seen, drain, nil)
	if !Active(m.Nodes[0]) {
		t.Error("a late retry undid a later change")
	}

	pin := &placementv1.SetPinRequest{Prefix: "pay/", Region: "us", Actor: "ann"}
	apply(5, seen, pin, nil) // another subject
	seen = m.Generation
	apply(6, seen, &placementv1.RemovePinRequest{Prefix: "pay/"}, nil)
	apply(6, seen, &placementv1.RemovePinRequest{Prefix: "pay/"}, nil)
	apply(7, seen, pin, ErrConflict)
	for i := range uint64(maxRequests + 1) {
		apply(100+i, 0, balanceUpdate(&placementv1.Balance{MaxOperators: uint32(1 + i%2)}), nil)
	}
	apply(7, seen, pin, ErrConflict)
	apply(7, m.Generation, pin, nil)
	if len(m.Requests) != maxRequests {
		t.Errorf("the map records %d requests, want %d", len(m.Requests), maxRequests)
	}
}
