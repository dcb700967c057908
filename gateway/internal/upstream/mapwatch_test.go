package upstream

import (
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/internal/fakenode"
	"github.com/mortise-lock/mortise/internal/network/relay"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// A seed that points to a gossip or HTTP port yields a configuration hint instead of an HTTP/2 framing error.
func TestSeedWithWrongPort(t *testing.T) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer lis.Close()
	go func() {
		for {
			conn, err := lis.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				_, _ = conn.Write([]byte("\x08\xff\xff\xff this is not an HTTP/2 frame"))
				_, _ = io.Copy(io.Discard, conn)
			}()
		}
	}()
	c := New(t.Context(), testConfig(lis.Addr().String()))
	defer c.Close()
	_, forwardErr := c.forward(t.Context(), placementv1.PlacementService_ClusterStatus_FullMethodName,
		&placementv1.ClusterStatusRequest{})
	for name, err := range map[string]error{"watchMap": c.watchMap(lis.Addr().String()), "forward": forwardErr} {
		if err == nil || !strings.Contains(err.Error(), lis.Addr().String()+" does not serve gRPC") ||
			strings.Contains(err.Error(), "frame") {
			t.Errorf("%s: got %v, want a configuration hint", name, err)
		}
	}
}

// refresh goes straight to the node that has a newer map, skipping unresponsive ones.
func TestRefreshPrefersHintedNode(t *testing.T) {
	node, seed := fakenode.Listen(t, fakenode.ClusterID)
	node.Run(t, seed)
	c, m := run(t, testConfig(seed.Addr().String())), proto.CloneOf(node.Map)
	m.Generation, m.NextNodeId = 2, 7
	var lis [5]net.Listener // all but the last accept connections and never respond
	for i := range lis {
		var err error
		lis[i], err = net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer lis[i].Close()
		m.Nodes = append(m.Nodes, &placementv1.Node{
			Id: uint64(i + 2), Name: fmt.Sprint("n", i+2), Address: lis[i].Addr().String(), Region: "eu",
		})
	}
	if err := c.applyMap(m, "the test"); err != nil {
		t.Fatal(err)
	}
	other := fakenode.New(m.ClusterId, "")
	other.Map = proto.CloneOf(m)
	other.Map.Generation = 3
	other.Run(t, lis[4])
	_, changed := c.maps.get()
	for refreshed := false; !refreshed; { // retry until there is a watch to cancel
		c.maps.refresh(6)
		c.maps.mu.Lock()
		refreshed = !c.maps.lastRefresh.IsZero()
		c.maps.mu.Unlock()
		runtime.Gosched()
	}
	select {
	case <-changed:
	case <-time.After(10 * time.Second):
		t.Error("the newer map was not fetched")
	}
}

func TestLocalNodesFirst(t *testing.T) {
	c := &Cluster{cfg: Config{Seeds: []string{"seed:1"}, Region: "eu"}, conns: relay.NewPool(relay.Config{})}
	c.maps.m = &placementv1.Map{Nodes: []*placementv1.Node{{Address: "us:1", Region: "us"},
		{Address: "eu:1", Region: "eu"},
		{Address: "seed:1", Region: "us"}, {Address: "eu:2", Region: "eu"}}}
	if got := c.nodeAddresses(); !slices.Equal(got, []string{"seed:1", "eu:1", "eu:2", "us:1"}) {
		t.Errorf("got %v, want seeds, then local nodes, then remote nodes", got)
	}
}
