//go:build system

package conformance

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/checker"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/ops/test/netns"
	"github.com/mortise-lock/mortise/ops/test/wan"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

const (
	regionRTT = 80 * time.Millisecond
	// regionFailover is the promised time from the loss of a region to the next grant.
	regionFailover = 5 * time.Second
	// globalPrefix has the survival goal region. The ordinary locks of a region have its name as their prefix.
	globalPrefix = "global/"
)

// TestSurvival checks the promises of docs/use/region-failover.md on three regions with default settings, each of which
// has a Go client and a Python client. The meta shard's leader is in "eu".
//
// It is not parallel to the other tests, because their load could exceed its time bounds.
func TestSurvival(t *testing.T) {
	netns.SkipUnlessRoot(t)
	install(t)
	for _, c := range []struct {
		name           string
		nodes          []int
		home, neighbor int
	}{
		{"equal regions", []int{3, 3, 3}, 1, 0},
		{"tiebreaker and meta leader at home", []int{3, 3, 1}, 0, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := startGlobe(t, c.nodes)
			home, neighbor := g.regions[c.home], g.regions[c.neighbor]
			g.changeGoal(home)
			for _, isolated := range []*region{neighbor, home} {
				g.awaitSettled(home)
				g.partition(isolated)
			}
			g.awaitSettled(home)
			g.kill(home)
			g.remove(home, neighbor)
			for _, p := range g.clientsOutside(home) {
				p.stop()
			}
			for _, v := range checker.Check(g.log.Events(), checker.Options{}) {
				t.Error(v)
			}
		})
	}
}

// globe is a world of three regions.
type globe struct {
	*world
	regions []*region
}

type region struct {
	*wan.Region
	name    string
	nodes   []*cluster.Server
	clients []*process
}

func startGlobe(t *testing.T, nodes []int) *globe {
	g := &globe{world: newWorld(cluster.New(t), nodes...)}
	g.healthy = wan.Link{Delay: regionRTT / 2}
	var specs []cluster.NodeSpec
	for i, name := range []string{"eu", "us", "za"} {
		r := &region{Region: g.net.Regions[i], name: name}
		g.regions = append(g.regions, r)
		g.setLinksOf(r, g.healthy)
		for k, ip := range r.Addrs {
			specs = append(specs,
				cluster.NodeSpec{Name: fmt.Sprint(name, k+1), Region: name, IP: ip, Namespace: r.Namespace})
		}
	}
	g.start(specs)
	for _, r := range g.regions {
		r.nodes = slices.DeleteFunc(slices.Clone(g.Servers), func(s *cluster.Server) bool { return s.Region != r.name })
		for _, l := range []language{golang, python} {
			r.clients = append(r.clients,
				startProcess(t, l, l.name+"-"+r.name, mortise.DefaultSessionTTL, g.log, l.addresses(r.nodes...)))
		}
	}
	// No scenario takes down the third region, so the test observes the cluster from there.
	observer := g.regions[2].nodes[0]
	g.GRPC, g.HTTP, g.locks = observer.GRPC, observer.HTTP, lockv1.NewLockServiceClient(g.Dial(observer.GRPC))
	g.pin("us/")
	return g
}

func (g *globe) setLinksOf(r *region, l wan.Link) {
	for _, other := range g.net.Regions {
		if other != r.Region {
			g.net.Set(r.Region, other, l)
			g.net.Set(other, r.Region, l)
		}
	}
}

// clientsOutside returns the clients of the other regions, or all clients if r is nil.
func (g *globe) clientsOutside(r *region) (clients []*process) {
	for _, other := range g.regions {
		if other != r {
			clients = append(clients, other.clients...)
		}
	}
	return clients
}

// admin runs a command of the CLI, which must succeed.
func (g *globe) admin(args ...string) string {
	g.T.Helper()
	started := time.Now()
	out, errs, status := cluster.CLI(g.T, g.ClientEnv(cluster.Admin), args...)
	g.T.Logf("mortise %s (%v):\n%s", strings.Join(args, " "), time.Since(started).Round(time.Millisecond), out)
	if status != 0 {
		g.T.Fatalf("exit status %d: %s", status, errs)
	}
	return out
}

// eventually is like cluster.Eventually, but polls slowly enough for a check that queries all nodes. It
// outlasts the doubled probation of a node that failed soon after its start, during which no leader returns to it.
func (g *globe) eventually(desc string, check func() error) {
	g.T.Helper()
	cluster.Eventually(g.T, 3*load.MinProbation, desc, func() error {
		err := check()
		if err != nil {
			time.Sleep(time.Second)
		}
		return err
	})
}

// awaitOutput repeats a command of the CLI until its output matches the pattern, whatever its exit status.
func (g *globe) awaitOutput(pattern string, args ...string) {
	g.T.Helper()
	g.eventually(fmt.Sprintf("%q to print %s", args, pattern), func() error {
		out, errs, _ := cluster.CLI(g.T, g.ClientEnv(cluster.Admin), args...)
		if !regexp.MustCompile(pattern).MatchString(out + errs) {
			return fmt.Errorf("got:\n%s%s", out, errs)
		}
		return nil
	})
}

// awaitLeaders waits until the leaders of all shards with global names are in the region.
func (g *globe) awaitLeaders(home *region) {
	g.T.Helper()
	g.eventually("the leaders to be in "+home.name, func() error {
		st := g.Status()
		for i, s := range st.Map.Shards {
			for _, names := range s.Owns {
				leader := placement.NodeByID(st.Map, st.Shards[i].LeaderNode)
				if names.Prefix == globalPrefix && leader.GetRegion() != home.name {
					return fmt.Errorf("the leader of shard %d is %q", s.Id, leader.GetName())
				}
			}
		}
		return nil
	})
}

// awaitSettled waits for the state from which the promises hold, and until all leaders have returned home.
func (g *globe) awaitSettled(home *region) {
	g.T.Helper()
	started := time.Now()
	g.awaitLeaders(home)
	g.T.Logf("figure: the leaders were at home after %v", time.Since(started).Round(time.Second))
	g.awaitOutput(`(?s): healthy.*global/ +`+home.name+` +region +yes.*meta shard leader: eu`, "cluster", "status")
}

func freshName(prefix string) string { return fmt.Sprint(prefix, lastID.Add(1)) }

// A queue has the acquires of one lock: that of its holder, and then those of its waiters in order.
type queue []*acquire

// startQueues gives each holder a global lock, with two waiters that are chosen in rotation.
func (g *globe) startQueues(holders, waiters []*process) (queues []queue) {
	g.T.Helper()
	reader := &subject{w: g.world, log: g.log}
	for i, p := range holders {
		name := freshName(globalPrefix)
		q := queue{p.lock(g.T, name)}
		for position := 1; position <= 2; position++ {
			waiter := waiters[(i+position)%len(waiters)]
			a := waiter.start(command{Name: name, TimeoutMS: (10 * time.Minute).Milliseconds()})
			reader.await(g.T, name, 1, position)
			a.record(history.Waiting, 0, 0, 0)
			q = append(q, a)
		}
		queues = append(queues, q)
	}
	return queues
}

// drain requires that each lock still has its holder and token, and then passes to its waiters in order.
func (g *globe) drain(queues ...queue) {
	g.T.Helper()
	for _, q := range queues {
		d := g.mustDescribe(g.T, q[0].base.Name)
		if len(d.Holders) != 1 || d.Holders[0].Token != q[0].token || int(d.Waiters) != len(q)-1 {
			g.T.Fatalf("got %v, want the token %d of %s and %d waiters", d, q[0].token, q[0].p.Name, len(q)-1)
		}
		for _, a := range q {
			a.granted(g.T).unlock(g.T)
		}
	}
}

// grantedAfter waits for the grant, and returns the time from start until the client received it.
func (a *acquire) grantedAfter(t *testing.T, start history.Time) time.Duration {
	t.Helper()
	return time.Duration(a.granted(t).grantedAt - start).Round(10 * time.Microsecond)
}

// medianAcquire returns the median latency of n uncontended acquires.
func (g *globe) medianAcquire(p *process, prefix string, n int) time.Duration {
	g.T.Helper()
	var took []time.Duration
	for range n {
		start := now()
		a := p.start(command{Name: freshName(prefix), Signal: true})
		took = append(took, a.grantedAfter(g.T, start))
		a.unlock(g.T)
	}
	slices.Sort(took)
	return took[n/2]
}

// changeGoal changes the goal in both directions while locks are held, and measures the latency with each goal.
func (g *globe) changeGoal(home *region) {
	t, all := g.T, g.clientsOutside(nil)
	g.admin("pin", "set", globalPrefix, home.name, "--yes", "--wait=1m")
	g.awaitOutput(`\n`+home.name+` +8\dms\n(.*\n)?za +16\dms\n`,
		"pin", "set", globalPrefix, home.name, "--survive", "region", "--dry-run")
	queues := g.startQueues(all, all)
	for _, goal := range []string{"zone", "region", "zone", "region"} {
		g.admin("pin", "set", globalPrefix, home.name, "--survive", goal, "--yes", "--wait=1m")
		g.awaitLeaders(home)
		for _, p := range home.clients {
			global, local := g.medianAcquire(p, globalPrefix, 15), g.medianAcquire(p, home.name+"/", 101)
			t.Logf("figure: goal %s: the median acquire of %s takes %v, and %v for a local lock",
				goal, p.Name, global, local)
			if crossed := global >= regionRTT; crossed != (goal == "region") || global >= regionRTT*3/2 {
				t.Errorf("want 1 to 1.5 round trips of %v with the goal region, and otherwise none", regionRTT)
			}
			if local >= regionRTT/4 {
				t.Error("a local acquire must not wait for another region")
			}
		}
	}
	remote := g.regions[2].clients[0]
	t.Logf("figure: goal region: the median acquire of %s takes %v",
		remote.Name, g.medianAcquire(remote, globalPrefix, 7))
	g.drain(queues...)
}

// lose calls fail, which takes a region down, and checks the promises to the clients of the other regions. It returns
// the queues whose holders were in that region.
func (g *globe) lose(r *region, how string, fail func()) (orphaned []queue) {
	t, survivors := g.T, g.clientsOutside(r)
	kept, orphaned := g.startQueues(survivors, survivors), g.startQueues(r.clients, survivors)
	for _, p := range survivors { // these holds are too young to have been renewed
		kept = append(kept, queue{p.lock(t, freshName(globalPrefix))})
	}
	failed := now()
	fail()
	var fresh []*acquire
	for _, p := range survivors {
		fresh = append(fresh, p.start(command{Name: freshName(globalPrefix)}))
	}
	var served, passed time.Duration
	for _, a := range fresh {
		served, kept = max(served, a.grantedAfter(t, failed)), append(kept, queue{a})
	}
	for _, q := range orphaned {
		passed, kept = max(passed, q[1].grantedAfter(t, failed)), append(kept, q[1:])
	}
	t.Logf("figure: %s %s: new acquires were granted within %v, and its clients' locks passed on within %v",
		r.name, how, served.Round(time.Millisecond), passed.Round(time.Millisecond))
	const passOn = mortise.DefaultSessionTTL + regionFailover
	if served > regionFailover || passed > passOn {
		t.Errorf("want at most %v and %v", regionFailover, passOn)
	}
	time.Sleep(passOn - time.Duration(now()-failed)) // by then, a hold that is no longer renewed has expired
	g.drain(kept...)
	g.awaitOutput(`global/ +\w+ +region +no`, "pin", "ls")
	return orphaned
}

// partition drops all packets between a region and the others, and then repairs the links.
func (g *globe) partition(r *region) {
	t := g.T
	var local, refused []*acquire
	for _, p := range r.clients {
		local = append(local, p.lock(t, freshName(r.name+"/")))
	}
	orphaned := g.lose(r, "cut off", func() {
		g.setLinksOf(r, wan.Link{Cut: true})
		for _, p := range r.clients {
			refused = append(refused, p.start(command{Name: freshName(globalPrefix), TimeoutMS: 15_000}))
		}
	})
	for _, q := range orphaned {
		q[0].requireLost(t)
		if overlap := time.Duration(history.Time(q[0].ended.AtUS*1000) - q[1].grantedAt); overlap >= 0 {
			t.Errorf("%s stopped %v after its lock had passed on", q[0].p.Name, overlap)
		}
	}
	for _, a := range refused {
		a.await(t, a.returned, "the acquire")
		if a.token != 0 {
			t.Errorf("the isolated region granted %s to %s", a.base.Name, a.p.Name)
		}
	}
	for _, p := range r.clients {
		local = append(local, p.lock(t, freshName(r.name+"/")))
	}
	for _, s := range r.nodes { // a load balancer must keep sending the local clients to these gateways
		if err := cluster.Ready(s.HTTP); err != nil {
			t.Errorf("%s is not ready: %v", s.Name, err)
		}
	}

	g.setLinksOf(r, g.healthy)
	for _, a := range local {
		// The client now learns that the other side has expired its session, which must not end its local holds.
		global := a.p.lock(t, freshName(globalPrefix))
		here, there := g.mustDescribe(t, a.base.Name).Holders, g.mustDescribe(t, global.base.Name).Holders
		if len(here) != 1 || len(there) != 1 || here[0].Session != there[0].Session {
			t.Errorf("want both kinds of locks in one session, got %v and %v", here, there)
		}
		g.drain(queue{global}, queue{a})
	}
}

// kill kills all nodes and clients of a region.
func (g *globe) kill(r *region) {
	g.lose(r, "killed", func() {
		for _, p := range r.clients {
			p.Kill()
			p.record(history.Event{Kind: history.ClientDied})
		}
		g.Kill(r.nodes...)
	})
	g.awaitOutput("do not meet their survival goal", "cluster", "diagnose")
	g.awaitPage("/metrics", "\nmortise_cluster_survival_goals_unmet 1\n")
	g.awaitPage("/ui/topology", `region <span class="badge warning">not met`)
}

// awaitPage waits until a node of the third region serves a page with the text. Not every node has every metric.
func (g *globe) awaitPage(path, text string) {
	g.T.Helper()
	g.eventually(path, func() error {
		for _, s := range g.regions[2].nodes {
			if _, page, _ := g.Get(s.HTTP, path); strings.Contains(page, text) {
				return nil
			}
		}
		return fmt.Errorf("the page lacks %q", text)
	})
}

// remove follows the guide for the permanent loss of a region, while global locks are held.
func (g *globe) remove(lost, successor *region) {
	survivors, m := g.clientsOutside(lost), g.Status().Map
	queues := g.startQueues(survivors, survivors)
	unsafe := []string{successor.name, "--yes", "--cluster", m.ClusterId}
	for _, pin := range m.Pins {
		if pin.Region == lost.name && pin.Prefix != globalPrefix {
			g.admin(append([]string{"pin", "promote", pin.Prefix}, unsafe...)...)
		}
	}
	// Both commands are refused, and name the one that loses nothing.
	g.awaitOutput("mortise pin set global/ ", append([]string{"pin", "promote", globalPrefix}, unsafe...)...)
	g.awaitOutput("mortise pin set global/ ", "region", "remove", lost.name, "--yes")

	g.admin("pin", "set", globalPrefix, successor.name, "--yes", "--wait=1m")
	g.awaitLeaders(successor)
	g.admin("region", "remove", lost.name, "--yes", "--wait=1m")
	g.awaitOutput(`global/ +`+successor.name+` +region +no`, "pin", "ls")
	g.drain(queues...)
}
