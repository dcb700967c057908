//go:build system

package incidents

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/certauth"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/ops/test/sample"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/pki"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestIncidents stages the incidents that are quick to resolve. The tests named TestSlowIncident stage the others.
func TestIncidents(t *testing.T) {
	t.Parallel()
	c := cluster.StartSecure(t, cluster.NodeSpecs(3)...)
	held := e2e.HoldEveryShard(c)
	resolveDeadlock := stageDeadlock(c) // it must last for some seconds before it is reported
	expiringCertificate(c, c.Servers[2])
	resolveDeadlock()
	e2e.ReleaseAll(t, held)
}

// stageDeadlock makes three sessions wait for each other's locks, in three shards.
func stageDeadlock(c *cluster.Cluster) (resolve func()) {
	t, names := c.T, slices.Sorted(maps.Values(c.NamePerShard("account/")))[:3]
	var clients []*mortise.Client
	var held []*mortise.Grant
	for i, name := range names {
		clients = append(clients, e2e.OpenNamed(c, fmt.Sprint("transfer-", i)))
		held = append(held, e2e.Lock(t, clients[i], name, 20*time.Second))
		time.Sleep(300 * time.Millisecond) // the last hold is clearly the most recent
	}
	done := make(chan error, len(clients))
	for i, client := range clients {
		go func() {
			second, err := client.Lock(held[i].Context(), names[(i+1)%len(names)])
			if err == nil {
				err = errors.Join(second.Release(t.Context()), held[i].Release(t.Context()))
			}
			done <- err
		}()
	}
	return func() {
		in := fixture.AwaitIncident(c, "deadlock", names[2],
			"Deadlock: .*transfer-0 waits for "+names[1]+", held by transfer-1",
			"LOCK", names[2], "TOKEN", fmt.Sprint(uint64(held[2].Token())))
		e2e.RequireMatch(t, in.Step(),
			`(?s)held by transfer-2.*held by transfer-0.*held by transfer-1.*closes a cycle.*`+
				`\ndeadlock of 3 sessions`)
		in.Step()
		failed := 0
		for range clients {
			select {
			case err := <-done:
				if err != nil {
					failed++
				}
			case <-time.After(20 * time.Second):
				t.Fatal("a session is still blocked")
			}
		}
		// The victim may be granted its second lock before it learns of the loss, but its release then fails.
		if failed != 1 {
			t.Errorf("%d sessions failed, want only the victim", failed)
		}
		in.AwaitResolved()
	}
}

func expiringCertificate(c *cluster.Cluster, s *cluster.Server) {
	t := c.T
	install := func(p pki.Pair) {
		base := filepath.Join(c.Dir, s.Name, "node")
		if err := certauth.WritePair(p, base+".crt", base+".key"); err != nil {
			t.Fatal(err)
		}
	}
	install(e2e.Must(c.CA.IssueNode(s.Name, []string{"127.0.0.1"}, 10*time.Minute))(t))
	in := fixture.AwaitIncident(c, "certificate-due", s.Name,
		"The certificate in tls.cert_file of node "+s.Name+` expires in \d minutes`,
		"NODE", s.Name, "HOST", "127.0.0.1")
	certs := filepath.Join(c.Dir, "certs")
	err := errors.Join(os.Mkdir(certs, 0o700), certauth.WritePair(c.CA.Pair, certs+"/ca.crt", certs+"/ca.key"))
	if err != nil {
		t.Fatal(err)
	}
	in.Step()
	base := filepath.Join(certs, "node-"+s.Name)
	install(pki.Pair{Cert: e2e.Must(os.ReadFile(base + ".crt"))(t), Key: e2e.Must(os.ReadFile(base + ".key"))(t)})
	in.Step()
	in.AwaitResolved()
	c.WaitReady(s) // makes a new TLS connection
}

// mountVolume mounts a file system with ample space. leaveFree resizes it, which takes no memory as filling it would.
func mountVolume(t *testing.T) (dir string, leaveFree func(mib int64)) {
	dir = t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%dm", ampleMiB)); err != nil {
		t.Skip("run as root to enable: the test mounts a tmpfs:", err)
	}
	t.Cleanup(func() { syscall.Unmount(dir, syscall.MNT_DETACH) })
	return dir, func(mib int64) {
		var fs syscall.Statfs_t
		err := syscall.Statfs(dir, &fs)
		size := fmt.Sprint("size=", int64(fs.Blocks-fs.Bavail)*fs.Bsize+mib<<20)
		if err := errors.Join(err, syscall.Mount("tmpfs", dir, "tmpfs", syscall.MS_REMOUNT, size)); err != nil {
			t.Fatal(err)
		}
	}
}

// ampleMiB is free space that causes no finding.
const ampleMiB = 4096

// TestSlowIncidentDisksFill fills the disks of all nodes together. The admin must be warned, and then paged, while
// acquires still succeed.
func TestSlowIncidentDisksFill(t *testing.T) {
	volume, leaveFree := mountVolume(t)
	specs := cluster.NodeSpecs(3)
	for i := range specs {
		specs[i].DataDir = filepath.Join(volume, specs[i].Name)
	}
	d := startDrill(t, specs...)
	d.monitor()
	leaveFree(1500)
	d.expectFinding("disk-filling", `n1 has only 1\d+ MiB free\.`)
	d.expectAlert("MortiseLastingFinding", `finding="disk-fault"`)
	leaveFree(280)
	d.expectFinding("disk-filling", "new locks will soon be rejected")
	d.expectAlert("MortiseOutageImminent", `finding="disk-fault"`)
	e2e.ReleaseAll(t, e2e.HoldEveryShard(d.Cluster))
	leaveFree(ampleMiB)
	d.awaitCleared()
}

var _ = sample.Add(TestSlowIncidentFullDisk)

// TestSlowIncidentFullDisk leaves 64 MiB on a node's volume. With no space at all, the node would exit.
func TestSlowIncidentFullDisk(t *testing.T) {
	t.Parallel()
	volume, leaveFree := mountVolume(t)
	specs := cluster.NodeSpecs(3)
	specs[1].DataDir = filepath.Join(volume, "data")
	c := cluster.StartNodes(t, specs...)
	s, held := c.Servers[1], e2e.HoldEveryShard(c)
	api, names := e2e.Locks(t, c.GRPC), c.NamePerShard("disk/")
	session := e2e.Must(api.OpenSession(t.Context(),
		&lockv1.OpenSessionRequest{Client: "writer", TtlMs: new(uint64(600_000))}))(t).SessionId
	tryAll := func() error { // without the SDK, which would retry a rejection
		for _, name := range names {
			g, err := api.Acquire(e2e.Within(t, 10*time.Second), &lockv1.AcquireRequest{SessionId: session, Name: name})
			if err != nil {
				return err
			}
			e2e.Must(api.Release(t.Context(), &lockv1.ReleaseRequest{
				SessionId: session, Name: name, Token: g.Token,
			}))(t)
		}
		return nil
	}
	c.SpreadLeaders()
	leaveFree(64)
	for end := time.Now().Add(5 * time.Second); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if err := tryAll(); err != nil {
			t.Fatal("while the disk is nearly full:", err)
		}
	}
	in := fixture.AwaitIncident(c, "disk-full", s.Name,
		"The disk of node "+s.Name+` is nearly full \(6\d MiB free\), so it leads no shard`, "NODE", s.Name)
	_, err := c.Placement().TransferLeader(t.Context(),
		&placementv1.TransferLeaderRequest{Shard: 1, ToNode: c.NodeID(s)})
	if status.Code(err) != codes.FailedPrecondition {
		t.Errorf("a transfer to the full node: got %v, want a rejection", err)
	}
	leaveFree(ampleMiB)
	in.Step()
	in.AwaitResolved()
	c.SpreadLeaders()
	cluster.Eventually(t, 10*time.Second, "the node to grant locks again", tryAll)
	e2e.ReleaseAll(t, held)
}

func TestSlowIncidentHotName(t *testing.T) {
	t.Parallel()
	const name = "jobs/leader"
	c := cluster.Start(t, 3)
	client := e2e.OpenNamed(c, "scheduler")
	held := e2e.Lock(t, e2e.OpenNamed(c, "leader"), name, 10*time.Second)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	for range 200 { // up to 800 attempts per second, which is within the default quota
		wg.Go(func() {
			for tick := time.Tick(250 * time.Millisecond); ctx.Err() == nil; <-tick {
				client.TryLock(ctx, name)
			}
		})
	}
	in := fixture.AwaitIncident(c, "hot-name", name, "Lock "+name+" is hot: .*the busiest client is scheduler",
		"LOCK", name)
	e2e.RequireMatch(t, in.Step(), name+" .* scheduler")
	in.AwaitResolved()
	shardOf := func(name string) uint32 {
		api := lockv1.NewLockServiceClient(c.Dial(c.GRPC))
		return e2e.Must(api.Describe(t.Context(), &lockv1.DescribeRequest{Name: name}))(t).Shard
	}
	for i, own := 0, shardOf(name); i < 50; i++ {
		if other := fmt.Sprint("jobs/", i); shardOf(other) == own {
			t.Fatalf("%s still shares shard %d with %s", name, own, other)
		}
	}
	if err := held.Err(); err != nil {
		t.Errorf("the holder lost the lock: %v", err)
	}
}

var _ = sample.Add(TestSlowIncidentDeadNode)

func TestSlowIncidentDeadNode(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 4)
	held, dead := e2e.HoldEveryShard(c), c.Servers[3]
	c.Kill(dead)
	in := fixture.AwaitIncident(c, "node-down", dead.Name, "Node "+dead.Name+" is not running: .*"+dead.Listen,
		"NODE", dead.Name)
	e2e.RequireMatch(t, in.Step(), `state +down \(.*connection refused`)
	e2e.AddNode(c, "n5", dead.Zone)
	in.AwaitResolved()
	e2e.RequireMatch(t, in.Shell("mortise cluster status --wait 1m", 0), `: healthy.*\n4 nodes`)
	e2e.RequireMatch(t, in.Shell("mortise cluster verify", 0), `3/3 +equal`)
	e2e.ReleaseAll(t, held)
}

func TestSlowIncidentWrongHomeRegion(t *testing.T) {
	t.Parallel()
	w := fixture.StartRegions(t, 3)
	held := e2e.Lock(t, e2e.OpenNamed(w.Cluster, "bystander"), "orders/held", 20*time.Second)
	var took e2e.Latencies
	l := e2e.StartLoad(t, e2e.LoadSpec{Clients: 4, TTL: 20 * time.Second, Think: 100 * time.Millisecond, Names: 4,
		Timeout: 20 * time.Second, Prefix: "orders",
		Observe: func(_ string, acquire, _ time.Duration) { took.Add(acquire) }}, cluster.Endpoints(w.Far)...)
	fastest := func() time.Duration { return slices.Min(took.During(func() { time.Sleep(3 * time.Second) })) }
	in := fixture.AwaitIncident(w.Cluster, "wrong-home-region", "orders/",
		"Prefix orders/ is homed in eu, but its clients are closer to us", "PREFIX", "orders/", "REGION", "us")
	before := fastest()
	in.Step()
	in.AwaitResolved()
	after := fastest()
	l.Stop()
	e2e.Figure(t, "the fastest acquire took %v before the move and %v after", before, after)
	if before < fixture.RoundTrip {
		t.Errorf("acquires did not cross the link, which has an RTT of %v", fixture.RoundTrip)
	}
	if err := fixture.CheckRehomed(w.Status().Map, "orders/", "us"); err != nil {
		t.Error(err)
	}
	e2e.Release(t, held)
}
