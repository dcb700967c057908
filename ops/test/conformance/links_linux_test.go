//go:build system

package conformance

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/netns"
	"github.com/mortise-lock/mortise/ops/test/wan"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	mortise "github.com/mortise-lock/mortise/sdk"
)

var allLinks = flag.Bool("all-links", false, "make TestLinks cut every link of three and of five nodes")

const (
	// linkTTL is the TTL of the clients of TestLinks.
	linkTTL = mortise.DefaultSessionTTL
	// minCut is the shortest duration of a cut. No lease outlasts it without a renewal.
	minCut = linkTTL * 3 / 2
)

// link is one direction between two namespaces of a world, given by their indexes.
type link struct{ from, to int }

func (l link) String() string { return fmt.Sprintf("n%d-n%d", l.from+1, l.to+1) }
func (l link) reverse() link  { return link{l.to, l.from} }
func (l link) both() []link   { return []link{l, l.reverse()} }
func (l link) oneWay() []link { return []link{l} }

// importFaults are the cuts that start when a source sends an import on a link. The first leaves the span in the source
// only. The second lets the destination import it, without the source learning of that.
var importFaults = map[string]func(link) []link{
	"import-lost":   link.both,
	"response-lost": func(l link) []link { return l.reverse().oneWay() },
}

// TestLinks checks P12 with all SDKs and default settings, while one link drops packets silently. By default it runs
// one case of a failed link and one of a frozen span.
//
// Its cases run alone, because the start of one case's clients occupies two cores for several seconds, which can use up
// the leases of another case or test.
func TestLinks(t *testing.T) {
	netns.SkipUnlessRoot(t)
	install(t)
	run := func(name string, always bool, f func(t *testing.T)) {
		if always || *allLinks {
			t.Run(name, f)
		}
	}
	for _, nodes := range []int{5, 3} {
		var up, down []link
		for to := range nodes {
			for from := range to {
				up, down = append(up, link{from, to}), append(down, link{to, from})
			}
		}
		// Each of these cuts its links in turn in one cluster, so that a cut also tests the recovery from the last.
		prefix := fmt.Sprint(nodes, "-nodes/")
		run(prefix+"both-ways", nodes == 3, func(t *testing.T) { cutInTurn(t, nodes, up, link.both) })
		run(prefix+"upward", false, func(t *testing.T) { cutInTurn(t, nodes, up, link.oneWay) })
		run(prefix+"downward", false, func(t *testing.T) { cutInTurn(t, nodes, down, link.oneWay) })
		for fault, links := range map[string][]link{"import-lost": up, "response-lost": down} {
			for _, l := range links {
				run(fmt.Sprint(prefix, fault, "/", l), false, func(t *testing.T) {
					cutDuringMerge(startNodes(cluster.New(t), nodes), l, importFaults[fault](l))
				})
			}
		}
	}
	for fault, cut := range importFaults {
		run("2-regions/"+fault, fault == "response-lost", func(t *testing.T) {
			cutDuringRehoming(startRegions(cluster.New(t), 1), cut(link{0, 1}))
		})
	}
}

// startNodes starts one region, with each node in a namespace of its own.
func startNodes(c *cluster.Cluster, nodes int) *world {
	w := newWorld(c, slices.Repeat([]int{1}, nodes)...)
	specs := cluster.NodeSpecs(nodes)
	for i, r := range w.net.Regions {
		specs[i].IP, specs[i].Namespace = r.Addrs[0], r.Namespace
	}
	w.start(specs)
	return w
}

// in returns the world for use in a subtest.
func (w *world) in(t *testing.T) *world {
	sub, c := *w, *w.Cluster
	sub.Cluster, c.T = &c, t
	return &sub
}

// cut makes links drop all packets.
func (w *world) cut(links []link) (heal func()) { return w.degrade(links, wan.Link{Cut: true}) }

// degrade makes links drop packets. The returned function heals them, and requires that each has dropped some.
func (w *world) degrade(links []link, state wan.Link) (heal func()) {
	regions := w.net.Regions
	var before []uint64
	for _, l := range links {
		before = append(before, w.net.Stats(regions[l.from], regions[l.to]).Lost)
		w.net.Set(regions[l.from], regions[l.to], state)
	}
	heal = sync.OnceFunc(func() {
		for i, l := range links {
			w.net.Set(regions[l.from], regions[l.to], w.healthy)
			if w.net.Stats(regions[l.from], regions[l.to]).Lost == before[i] {
				w.T.Errorf("%v dropped no packet", l)
			}
		}
	})
	w.T.Cleanup(heal)
	return heal
}

// ledBy returns a lock shard whose leader is a node.
func (w *world) ledBy(node int) uint32 {
	leaders := w.Leaders()
	for _, id := range slices.Sorted(maps.Keys(leaders)) {
		if id != 0 && leaders[id] == w.Servers[node] {
			return id
		}
	}
	w.T.Fatalf("%s leads no lock shard", w.Servers[node].Name)
	return 0
}

// holdAtEnds starts clients at both ends of a link, with at least 240 locks in all shards. It returns a shard that is
// led at each end, so a cut is certain to separate every client's gateway from the leader of some of its locks.
func (w *world) holdAtEnds(l link) (h *holders, from, to uint32) {
	h = w.startHolders(w.Servers, w.Servers[l.from], w.Servers[l.to])
	h.hold("held/", 20)
	w.SpreadLeaders()
	return h, w.ledBy(l.from), w.ledBy(l.to)
}

// cutInTurn cuts and heals one link after the other.
func cutInTurn(t *testing.T, nodes int, links []link, directions func(link) []link) {
	parent := startNodes(cluster.New(t), nodes)
	if !*allLinks {
		links = links[:1]
	}
	for _, l := range links {
		t.Run(l.String(), func(t *testing.T) {
			w := parent.in(t)
			called := w.names("called/"+l.String()+"/", 1)
			h, _, _ := w.holdAtEnds(l)
			heal := w.cut(directions(l))
			h.outlast(called)
			heal()
			h.finish()
		})
	}
}

// cutDuringMerge merges a shard into one whose leader is at the other end of a link, and cuts that link while a span is
// frozen. The other nodes still connect the two leaders, so the merge must complete during the cut.
func cutDuringMerge(w *world, l link, cut []link) {
	h, from, to := w.holdAtEnds(l)
	marked, called := w.names("marked/", 1)[from][0], w.names("called/", 1)
	heal := w.cutAtImport(marked, w.Servers[l.from], l, cut, func(ctx context.Context) error {
		merge := &placementv1.StartMigrationRequest_Merge{Merge: &placementv1.MergeShards{FromShard: from, ToShard: to}}
		_, err := w.Placement().StartMigration(ctx, &placementv1.StartMigrationRequest{Kind: merge, Actor: "test"})
		return err
	})
	h.outlast(called)
	w.awaitMigration(marked, from)
	heal()
	h.finish()
}

// cutDuringRehoming cuts the WAN while names move from "eu" to "us", which keeps their span frozen. The holders are in
// "eu".
func cutDuringRehoming(w *world, cut []link) {
	const marked = "moving/marked"
	h := w.startHolders(w.eu, w.eu[0])
	h.hold("staying/", 5)
	moving := h.hold("moving/", 4) // all clients together must stay within one span of 50
	from, called := slices.Collect(maps.Keys(w.names("moving/", 1)))[0], w.names("called/", 1)
	heal := w.cutAtImport(marked, w.eu[0], link{0, 1}, cut, func(ctx context.Context) error {
		_, err := w.Placement().SetPin(ctx, &placementv1.SetPinRequest{Prefix: "moving/", Region: "us", Actor: "test"})
		return err
	})
	h.outlast(called)
	w.requireFrozen(moving)
	heal()
	w.awaitMigration(marked, from)
	h.finish()
}

// cutAtImport starts the migration of a free name, and returns once it has made a cut while the name's span is frozen.
//
// It holds the name with a value, through a gateway on the source's side of l. Once all replicas have that hold, the
// only message on l that contains the value is the import, which follows the freeze.
func (w *world) cutAtImport(
	name string, gateway *cluster.Server, l link, cut []link, migrate func(context.Context) error,
) (heal func()) {
	const marker = "value of the marked hold"
	t := w.T
	client := w.openClient(gateway)
	// One of two copies is within a single packet.
	if _, err := client.Lock(t.Context(), name, mortise.WithValue(strings.Repeat(marker, 2))); err != nil {
		t.Fatal(err)
	}
	w.WaitCaughtUp(stepTimeout)
	done := make(chan struct{})
	w.net.OnMarker(w.net.Regions[l.from], w.net.Regions[l.to], marker, func() {
		heal = w.cut(cut)
		close(done)
	})
	if err := migrate(t.Context()); err != nil {
		t.Fatal(err)
	}
	if !isClosed(done, stepTimeout) {
		t.Fatalf("no import of %s was sent on %v", name, l)
	}
	return heal
}

// openClient returns a Go client in the test process.
func (w *world) openClient(gateways ...*cluster.Server) *mortise.Client {
	client, err := mortise.Open(w.T.Context(), mortise.Config{Endpoints: cluster.Endpoints(gateways)})
	if err != nil {
		w.T.Fatal(err)
	}
	w.T.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), linkTTL)
		defer cancel()
		client.Close(ctx)
	})
	return client
}

// requireFrozen requires that all the names are frozen.
func (w *world) requireFrozen(names []string) {
	ctx, cancel := context.WithTimeout(w.T.Context(), stepTimeout) // the gateway's own timeout reports the reason
	defer cancel()
	var calls sync.WaitGroup
	for _, name := range names {
		calls.Go(func() {
			_, err := w.locks.Describe(ctx, &lockv1.DescribeRequest{Name: name})
			if reason.FromError(err) != reason.Frozen {
				w.T.Errorf("at the end of the cut: got %v, want %s to be frozen", err, name)
			}
		})
	}
	calls.Wait()
}

// awaitMigration waits until the migration of a name has completed.
func (w *world) awaitMigration(name string, from uint32) {
	cluster.Eventually(w.T, time.Minute, "the migration to complete", func() error {
		time.Sleep(200 * time.Millisecond) // poll slowly, because a status request visits every replica
		if d, left := w.describe(w.log, name), w.Status().Map.Migrations; d == nil || d.Shard == from || len(left) > 0 {
			return fmt.Errorf("%s is %v, and the migrations are %v", name, d, left)
		}
		return nil
	})
}
