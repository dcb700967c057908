package upstream

import (
	"slices"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/gateway/core"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"google.golang.org/protobuf/proto"
)

func TestNodeOutboxIsBoundedByBytes(t *testing.T) {
	const offered = 100_000
	request := &nodev1.Request{Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{Name: strings.Repeat("x", 512)}}}
	renewal := &nodev1.Renew{SessionId: make([]byte, 32<<10)}
	o := newNodeOutbox()
	rejected := o.put(&core.NodeSend{
		Requests: slices.Repeat([]*nodev1.Request{request}, offered),
		Renew:    slices.Repeat([]*nodev1.Renew{renewal}, 2000),
	}, nil)
	if len(o.put(&core.NodeSend{Requests: []*nodev1.Request{{Account: "other"}}}, nil)) > 0 {
		t.Error("another account's request was rejected")
	}
	sent, bytes := -1, 0
	for f := o.take(); f != nil; f = o.take() {
		size := proto.Size(f)
		if size > 3*maxFrameBytes {
			t.Fatalf("frame of %d bytes", size)
		}
		sent, bytes = sent+len(f.Requests), bytes+size
	}
	if sent == 0 || sent+len(rejected) != offered || bytes > 2*maxNodeQueueBytes {
		t.Errorf("%d requests sent and %d rejected of %d; %d bytes queued", sent, len(rejected), offered, bytes)
	}
}
