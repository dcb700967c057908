//go:build system

package isolation

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/machine"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// isolationCase tests one row of the table of shared resources in README.md.
type isolationCase struct {
	name string
	// long restricts the case to runs with -long.
	long bool
	// config is YAML for the node, usually limits that are scaled down.
	config string
	// limits, if set, is the node's MORTISE_TEST_LIMITS. The cluster then has one lock shard.
	limits string
	// descriptors, if set, is the node's `ulimit -n`.
	descriptors int
	// quiet is set if the attack needs little CPU time. Such cases run concurrently.
	quiet bool
	// maxGrowthMiB bounds the node's peak resident memory, over that before the attack.
	maxGrowthMiB int
	// attack fills the resource as the identity "hostile" or without a credential, and checks that it did. What it
	// leaves running until t.Context() is done continues while the victim's locks are renewed again.
	attack func(*isolationCluster, *testing.T)
}

// growthFor returns the bound on a node's growth for an attack that reaches limits of so many MiB in total. Charges are
// estimates, and the constant part covers the victim, the code that the attack pages in, and the log store.
func growthFor(limitsMiB int) int { return 48 + 2*limitsMiB }

const (
	victimTTL   = 10 * time.Second // the default
	victimHolds = 16
	// victimPause is the time between two calls of one kind.
	victimPause = 500 * time.Millisecond
)

var errNotRenewed = errors.New("a hold was not renewed")

// isolationCluster is a secure node with the identities of hostilePolicy, and no quotas.
type isolationCluster struct {
	hostileCluster
	node *cluster.Server
}

// TestIsolation lets one caller fill a shared resource while another identity holds locks and acquires new ones.
// A case that uses all CPUs runs alone, because a node cannot divide time that it does not get.
func TestIsolation(t *testing.T) {
	const quietAtOnce = 4
	var running sync.WaitGroup
	slots := make(chan struct{}, quietAtOnce)
	cases := slices.Concat(listenerCases, socketCases, gatewayCases, nodeCases)
	for _, tc := range cases {
		if tc.quiet {
			slots <- struct{}{}
			running.Go(func() { t.Run(tc.name, tc.run); <-slots })
		}
	}
	running.Wait()
	for _, tc := range cases {
		if !tc.quiet && (!tc.long || *e2e.Long) {
			t.Run(tc.name, tc.run)
		}
	}
}

func (tc isolationCase) run(t *testing.T) {
	if !tc.quiet {
		machine.Watch(t)
	}
	c := startIsolationCluster(t, tc)
	finish := c.startVictim(t)
	before := c.memoryMiB(t, "VmRSS")
	tc.attack(c, t)
	finish()
	growth := c.memoryMiB(t, "VmHWM") - before
	e2e.Figure(t, "resident memory grew from %d MiB by %d MiB, of %d allowed", before, growth, tc.maxGrowthMiB)
	if growth > tc.maxGrowthMiB {
		t.Errorf("the node grew by %d MiB, want at most %d", growth, tc.maxGrowthMiB)
	}
}

func startIsolationCluster(t *testing.T, tc isolationCase) *isolationCluster {
	c := new(isolationCluster)
	c.Cluster = cluster.NewSecure(t)
	c.node = c.AddNodes(cluster.NodeSpec{Name: "n1", ExtraConfig: fmt.Sprintf(
		"auth: {superusers: [%s]}\nmetrics_listen: %s\n%s\n", cluster.Admin, cluster.FreeAddr(t), tc.config)})[0]
	c.node.Descriptors = tc.descriptors
	if !tc.long && !strings.Contains(tc.config, "memory_limit_mib") {
		// The Go runtime's limit is soft. It keeps garbage from deciding the result, but not live memory. The rest
		// of the bound is for the binary and the log store.
		c.node.Env = []string{fmt.Sprintf("GOMEMLIMIT=%dMiB", 8+tc.maxGrowthMiB*5/8)}
	}
	var flags []string
	if tc.limits != "" {
		c.node.Env, flags = append(c.node.Env, "MORTISE_TEST_LIMITS="+tc.limits), []string{"--shards", "1"}
	}
	c.Launch(c.node)
	c.Init(flags...)
	c.WaitReady(c.node)
	c.Apply(t, cluster.Admin, hostilePolicy)
	c.hostile, c.victim = c.Locks("hostile"), c.Locks("victim")
	return c
}

// memoryMiB returns a field of the node's /proc/PID/status.
func (c *isolationCluster) memoryMiB(t *testing.T, field string) int {
	return residentMiB(t, c.node, field)
}

func residentMiB(t *testing.T, s *cluster.Server, field string) (kib int) {
	status := e2e.Must(os.ReadFile(fmt.Sprintf("/proc/%d/status", s.PID())))(t)
	_, value, _ := strings.Cut(string(status), field+":")
	e2e.Must(fmt.Sscan(value, &kib))(t)
	return kib >> 10
}

// startVictim takes locks with the Go SDK and over HTTP. It keeps renewing them, and acquires others on the same
// connections and on new ones. A failed call is not retried. The returned function waits until a further
// renewal has been acknowledged, and stops it.
func (c *isolationCluster) startVictim(t *testing.T) (finish func()) {
	sdk := c.SDK(t, "victim", nil, victimTTL)
	var closed atomic.Bool
	holder, newcomer := c.HTTPClient("victim"), c.HTTPClient("victim")
	transport := holder.Transport.(*http.Transport)
	transport.DisableKeepAlives, transport.MaxConnsPerHost = false, 1
	transport.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return watchedConn{conn, &closed}, nil
	}
	t.Cleanup(transport.CloseIdleConnections)
	session := e2e.Must(c.post(holder, "OpenSession",
		e2e.Object{"client": "victim", "ttl_ms": victimTTL.Milliseconds()}))(t)
	id := session["session_id"]
	// Once the holds have been taken, only one goroutine acquires.
	seq := 0
	acquire := func(client *http.Client, name string) (grant e2e.Object, err error) {
		seq++
		r, err := c.post(client, "Acquire",
			e2e.Object{"session_id": id, "name": name, "seq": seq, "first_incomplete_seq": seq})
		if err == nil && r["granted"] != true {
			err = fmt.Errorf("%s was not granted: %v", name, r)
		}
		return r, err
	}
	var grants []*mortise.Grant
	var holds []e2e.Object
	tags := map[string]int{}
	for i := range victimHolds {
		grants = append(grants, e2e.Lock(t, sdk, fmt.Sprint("victim/go/", i), time.Minute))
		name := fmt.Sprint("victim/http/", i)
		grant := e2e.Must(acquire(holder, name))(t)
		holds = append(holds, e2e.Object{"name": name, "token": grant["token"]})
		tags[grant.Text(t, "tag")] = 0
	}

	socket := c.dialSocket(t, "victim")
	stopped := make(chan struct{})
	var wg sync.WaitGroup
	stop := sync.OnceFunc(func() { close(stopped); wg.Wait() })
	t.Cleanup(stop)
	repeat := func(desc string, f func(name string) error) {
		wg.Go(func() {
			for i, last := 0, false; !last; i++ {
				select {
				case <-stopped:
					last = true
				case <-time.After(victimPause):
				}
				if err := f(fmt.Sprintf("victim/%s/%d", desc, i)); errors.Is(err, errNotRenewed) {
					machine.LostLeaseBetweenf(t, time.Now(), time.Now(), "the victim's %s failed: %v", desc, err)
					return
				} else if err != nil {
					t.Errorf("the victim's %s failed: %v", desc, err)
					return
				}
			}
		})
	}
	repeat("http-renewal", func(string) error {
		r, err := c.post(holder, "KeepAlive", e2e.Object{"session_id": id, "tags": tags, "holds": holds})
		renewed, _ := r["renewed_tags"].([]any)
		if err == nil && (len(renewed) != len(tags) || len(e2e.RenewedHolds(r)) != victimHolds) {
			err = fmt.Errorf("%w: got %v", errNotRenewed, r)
		}
		return err
	})
	repeat("socket-renewal", func(string) error {
		_, err := e2e.SocketCall(t, socket, "KeepAlive", e2e.Object{"session_id": id, "tags": tags})
		return err
	})
	repeat("http-acquire", func(name string) error {
		grant, err := acquire(newcomer, name)
		if err == nil {
			_, err = c.post(holder, "Release",
				e2e.Object{"session_id": id, "name": name, "token": grant["token"], "seq": seq})
		}
		return err
	})
	repeat("go-acquire", func(name string) error {
		ctx, cancel := context.WithTimeout(context.Background(), victimTTL)
		defer cancel()
		g, err := sdk.TryLock(ctx, name)
		if err != nil {
			return err
		}
		return g.Release(ctx)
	})
	return func() {
		// A lease ends at most a TTL after its renewal was sent.
		leaseEnd := time.Now().Add(victimTTL)
		time.Sleep(4 * victimPause)
		for _, g := range grants {
			for g.Err() == nil && g.Deadline().Before(leaseEnd) {
				time.Sleep(50 * time.Millisecond)
			}
		}
		stop()
		for _, g := range grants {
			if err := g.Err(); err != nil {
				e2e.ReportLoss(t, "the victim lost "+g.Name(), err)
			}
		}
		if closed.Load() {
			t.Error("the node closed the connection of the victim's HTTP holder")
		}
		e2e.Lock(t, c.SDK(t, "victim", nil, victimTTL), "victim/late", victimTTL)
	}
}

// watchedConn records whether the peer closes a connection. Counting dials would not tell: on a busy machine, net/http
// also discards a connection whose write it sees complete more than 50 ms after the response.
type watchedConn struct {
	net.Conn
	closedByPeer *atomic.Bool
}

func (c watchedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err != nil && !errors.Is(err, net.ErrClosed) {
		c.closedByPeer.Store(true)
	}
	return n, err
}

// post makes a LockService call over HTTP, and returns an error unless it succeeds within victimTTL.
func (c *isolationCluster) post(
	client *http.Client, method string, request e2e.Object,
) (response e2e.Object, err error) {
	body, _ := json.Marshal(request) // it has only strings and numbers
	timed := http.Client{Transport: client.Transport, Timeout: victimTTL}
	r, err := timed.Post(c.URL(c.HTTP, "/v1/LockService/"+method), "application/json", bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	defer r.Body.Close()
	if body, err = io.ReadAll(r.Body); err != nil {
		return nil, err
	} else if r.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: status %d: %s", method, r.StatusCode, body)
	}
	decoder := json.NewDecoder(bytes.NewReader(body))
	decoder.UseNumber() // a token does not fit in a float64
	err = decoder.Decode(&response)
	return response, err
}
