//go:build system

package upgrade

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const (
	// patience bounds each wait. It is long, because the gate must pass on a busy machine.
	patience = 2 * time.Minute

	gatewayName = "gw"
	superusers  = "auth: {superusers: [" + cluster.Admin + "]}\n"
	// frequentSnapshots makes a restarted node catch up by snapshots, and start from a snapshot the next time.
	frequentSnapshots = `MORTISE_TEST_LIMITS={"Snapshots": {"Entries": 20, "KeepEntries": 1}}`
)

// testCluster is a cluster with TLS whose servers can run different builds. Servers has no server that has left.
type testCluster struct {
	*cluster.Cluster
	cli  string // the binary that runs admin commands
	past past
	// fixedAddresses gives new nodes addresses at which no server of another test listens. Recorded data needs them,
	// because a node that opens the data first dials the addresses in its stored map.
	fixedAddresses bool
	conns          map[string]*grpc.ClientConn // without a client certificate, by address
}

func newCluster(t *testing.T, cli string) *testCluster {
	c := &testCluster{Cluster: cluster.NewSecure(t), cli: cli, conns: map[string]*grpc.ClientConn{}}
	c.StartTimeout = patience
	return c
}

func (c *testCluster) must(err error) {
	c.T.Helper()
	if err != nil {
		c.T.Fatal(err)
	}
}

// addNodes configures nodes with names such as eu1. The letters are the region, and the digit selects one of three
// zones in rotation, so eu4 can succeed eu1.
func (c *testCluster) addNodes(binary string, names ...string) []*cluster.Server {
	var specs []cluster.NodeSpec
	for _, name := range names {
		number := int(name[2] - '0')
		spec := cluster.NodeSpec{
			Name: name, Region: name[:2], Zone: fmt.Sprint("z", (number-1)%3+1), ExtraConfig: superusers,
		}
		if c.fixedAddresses {
			spec.IP = fmt.Sprintf("127.202.%d.%d", name[0], number)
		}
		specs = append(specs, spec)
	}
	added := c.AddNodes(specs...)
	for _, s := range added {
		s.Binary = binary
	}
	return added
}

func (c *testCluster) addGateway(binary string) *cluster.Server {
	s := c.AddGateway(gatewayName, cluster.FreeAddr(c.T), "region: eu\n", superusers)
	s.Binary = binary
	return s
}

// discard kills a server that will not return.
func (c *testCluster) discard(s *cluster.Server) {
	s.Proc.Kill()
	c.Servers = slices.DeleteFunc(slices.Clone(c.Servers), func(other *cluster.Server) bool { return other == s })
}

// stop sends SIGTERM to all the servers, and then requires clean exits.
func (c *testCluster) stop(servers ...*cluster.Server) {
	c.T.Helper()
	c.Signal(syscall.SIGTERM, servers...)
	for _, s := range servers {
		if code := s.Proc.Wait(c.T, patience); code != 0 {
			c.T.Fatalf("%s exited with status %d", s.Name, code)
		}
	}
}

// tryAdmin runs a command at the gateway c.GRPC. It returns all output, and an error unless the exit status is 0.
func (c *testCluster) tryAdmin(format string, args ...any) (string, error) {
	c.T.Helper()
	line := fmt.Sprintf(format, args...)
	out, errs, code := cluster.CLIOf(c.T, c.cli, c.ClientEnv(cluster.Admin),
		append(strings.Fields(line), "--request-timeout", "1m")...)
	if code != 0 {
		return out + errs, fmt.Errorf("mortise %s: exit status %d: %s%s", line, code, out, errs)
	}
	return out + errs, nil
}

// admin runs a command that must succeed.
func (c *testCluster) admin(format string, args ...any) string {
	c.T.Helper()
	out, err := c.tryAdmin(format, args...)
	c.must(err)
	return out
}

// awaitOutput repeats a command until its output matches the regular expression, whatever its exit status.
func (c *testCluster) awaitOutput(command, pattern string) {
	c.T.Helper()
	c.eventually(fmt.Sprintf("%q in the output of %s", pattern, command), func() error {
		out, _ := c.tryAdmin("%s", command)
		if !regexp.MustCompile(pattern).MatchString(strings.Join(strings.Fields(out), " ")) {
			return errors.New(out)
		}
		return nil
	})
}

// eventually polls slowly enough to leave the CPUs to the servers.
func (c *testCluster) eventually(what string, f func() error) {
	c.T.Helper()
	cluster.Eventually(c.T, patience, what, func() error {
		err := f()
		if err != nil {
			e2e.Pause(c.T.Context(), 200*time.Millisecond)
		}
		return err
	})
}

func (c *testCluster) awaitHealthy() {
	c.T.Helper()
	c.admin("cluster status --wait %v", patience)
}

// verify requires equal replicas. It repeats only an incomplete result, which a replica that is being added causes.
func (c *testCluster) verify() {
	c.T.Helper()
	c.eventually("a complete verification", func() error {
		out, err := c.tryAdmin("cluster verify")
		if err != nil && !strings.Contains(err.Error(), "exit status 3:") {
			c.T.Fatal(err)
		}
		if err != nil {
			c.T.Logf("cluster verify is repeated: %s", out)
		}
		return err
	})
}

// latestMap returns the placement map of the meta shard's leader, with the access policy.
func (c *testCluster) latestMap() (m *placementv1.Map) {
	c.T.Helper()
	c.eventually("the latest map", func() error {
		r, err := c.Placement().GetMap(e2e.Within(c.T, 10*time.Second), &placementv1.GetMapRequest{Latest: true})
		if r.GetPossiblyStale() {
			return fmt.Errorf("generation %d may be stale", r.Map.Generation)
		}
		m = r.GetMap()
		return err
	})
	return m
}

// lead transfers the leadership of every shard with a voter on the node to that node.
func (c *testCluster) lead(s *cluster.Server) {
	c.T.Helper()
	node := c.NodeID(s)
	for _, shard := range c.latestMap().Shards {
		if r := placement.ReplicaOn(shard, node); r != nil && !r.Learner {
			c.eventually(fmt.Sprint(s.Name, " to lead shard ", shard.Id), func() error {
				_, err := c.tryAdmin("shard transfer-leader %d --to %s --yes", shard.Id, s.Name)
				return err
			})
		}
	}
}

// locksAt returns a client of a gateway that has no credential of its own; see as.
func (c *testCluster) locksAt(addr string) lockv1.LockServiceClient {
	if c.conns[addr] == nil {
		c.conns[addr] = c.DialAs("", addr)
	}
	return lockv1.NewLockServiceClient(c.conns[addr])
}

// as returns the context of calls with a bearer token.
func (c *testCluster) as(token string) context.Context {
	return metadata.AppendToOutgoingContext(e2e.Within(c.T, patience), "authorization", "Bearer "+token)
}
