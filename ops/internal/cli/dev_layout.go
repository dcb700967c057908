package cli

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/loopback"
	"github.com/mortise-lock/mortise/proto/clusterkey"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// maxDevNodes limits the size of a dev cluster across all regions.
const maxDevNodes = 64

// devNode is one node of a dev cluster.
type devNode struct {
	name, dir, file string
	loaded          *config.Loaded
	cmd             *exec.Cmd
	log             *os.File
}

// totalNodes returns the number of nodes across all regions.
func (f *devFlags) totalNodes() int { return f.nodes * len(f.regions) }

// perRegionSuffix returns the suffix for a per-region count in a message.
func (f *devFlags) perRegionSuffix() string {
	if len(f.regions) == 1 {
		return ""
	}
	return " in each region"
}

func (f *devFlags) checkRegions() error {
	if len(f.regions) == 0 {
		return usagef("mortise dev --regions eu,us", "--regions must name at least one region")
	}
	for i, r := range f.regions {
		switch {
		case !config.IsLabel(r):
			return usagef("mortise dev --regions eu,us",
				"--regions must be names of 1 to 64 letters, digits, dots, underscores and hyphens, got %q", r)
		case slices.Contains(f.regions[:i], r):
			return usagef("mortise dev --regions eu,us", "--regions lists %s twice", r)
		}
	}
	return nil
}

// loadOrCreate loads the node configurations from the data directory, or creates them and the cluster key.
func (f *devFlags) loadOrCreate() (nodes []*devNode, err error) {
	if err := os.MkdirAll(f.data, 0o700); err != nil {
		return nil, err
	}
	old, err := filepath.Glob(filepath.Join(f.data, "n*", "config.yaml"))
	if err != nil {
		return nil, err
	}
	if len(old) > 0 && f.secure && !f.certs().has("ca") {
		return nil, usagef("mortise dev --data "+f.data,
			"the cluster in %s was created without --secure; omit --secure or use another directory", f.data)
	}
	if f.secure = f.secure || len(old) > 0 && f.certs().has("ca"); f.secure {
		if err := f.issueCerts(); err != nil {
			return nil, err
		}
	}
	if len(old) > 0 {
		for i := range old {
			n := f.node(i)
			if n.loaded, err = config.Load(config.Sources{File: n.file}); err != nil {
				return nil, err
			}
			nodes = append(nodes, n)
		}
		return nodes, f.matchExisting(nodes)
	}
	keys := clusterkey.Keys{clusterkey.Generate(clusterkey.Primary)}
	if err := os.WriteFile(f.serverConfig().ClusterKeyFile, keys.Encode(), 0o600); err != nil {
		return nil, err
	}
	at, err := loopback.Addrs(4 * f.totalNodes())
	if err != nil {
		return nil, err
	}
	var gossip []string
	for i := range f.totalNodes() {
		gossip = append(gossip, at[4*i+1])
	}
	for i := range f.totalNodes() {
		n := f.node(i)
		c := f.serverConfig()
		// Init pins all locks to the region of the first node by name, so n1 must be in the first region.
		c.Name, c.Region, c.Zone = n.name, f.regions[i/f.nodes], string(rune('a'+i%f.nodes%3))
		c.DataDir, c.PIDFile = filepath.Join(n.dir, "data"), filepath.Join(n.dir, "pid")
		c.Listen, c.Gossip.Listen, c.Gateway.GRPC, c.Gateway.HTTP = at[4*i], at[4*i+1], at[4*i+2], at[4*i+3]
		c.Gossip.Join = gossip
		if f.nodes < 3 {
			c.Zone = "" // zone-aware placement needs three zones
		}
		if err := os.MkdirAll(n.dir, 0o700); err != nil {
			return nil, err
		}
		if n.loaded, err = f.writeConfig(n.file, c); err != nil {
			return nil, err
		}
		nodes = append(nodes, n)
	}
	return nodes, nil
}

// matchExisting checks explicit flags against an existing cluster and fills in the others from it.
func (f *devFlags) matchExisting(nodes []*devNode) error {
	var regions []string
	for _, n := range nodes {
		if !slices.Contains(regions, n.loaded.Region) {
			regions = append(regions, n.loaded.Region)
		}
	}
	// Ignore the order of --regions, which on a restart only selects the gateway's region.
	if f.regionsSet && !slices.Equal(slices.Sorted(slices.Values(f.regions)), slices.Sorted(slices.Values(regions))) {
		return usagef("mortise dev --data "+f.data,
			"--regions is %s, but the cluster in %s has %s; omit --regions or use another directory",
			strings.Join(f.regions, ","), f.data, strings.Join(regions, ","))
	}
	if !f.regionsSet {
		f.regions = regions
	}
	if f.nodesSet && f.totalNodes() != len(nodes) {
		return usagef("mortise dev --data "+f.data,
			"--nodes is %d, but the cluster in %s has %d%s; omit --nodes or use another directory",
			f.nodes, f.data, len(nodes)/len(regions), f.perRegionSuffix())
	}
	f.nodes = len(nodes) / len(regions)
	redis := nodes[0].loaded.Redis
	if given := f.redis.Primaries; len(given) > 0 &&
		!slices.Equal(slices.Sorted(slices.Values(given)), slices.Sorted(slices.Values(redis.Primaries))) {
		return usagef("mortise dev --data "+f.data,
			"--redis is %s, but the cluster in %s has %s; omit --redis or use another directory",
			formatList(given), f.data, cmp.Or(strings.Join(redis.Primaries, ","), "the embedded backend"))
	}
	f.redis = redis
	return nil
}

func (f *devFlags) node(i int) *devNode {
	name := fmt.Sprintf("n%d", i+1)
	dir := filepath.Join(f.data, name)
	return &devNode{name: name, dir: dir, file: filepath.Join(dir, "config.yaml")}
}

// writeConfig saves c to file and loads it back as a server would.
func (f *devFlags) writeConfig(file string, c config.Config) (*config.Loaded, error) {
	if len(f.redis.Primaries) > 0 {
		c.Redis = f.redis // all gateways must use the same backend
	}
	b, err := config.Write(c)
	if err == nil {
		err = os.WriteFile(file, b, 0o600)
	}
	if err != nil {
		return nil, err
	}
	return config.Load(config.Sources{File: file})
}

// summary formats the cluster's size and, with several regions, the nodes of each.
func (f *devFlags) summary(nodes []*devNode) string {
	text := plural(len(nodes), "node")
	if len(f.regions) > 1 {
		for _, r := range f.regions {
			var on []string
			for _, n := range nodes {
				if n.loaded.Region == r {
					on = append(on, n.name)
				}
			}
			text += fmt.Sprintf(", %s in %s", strings.Join(on, " "), r)
		}
	}
	return text + ", " + plural(int(f.shards), "shard") + f.perRegionSuffix()
}

// shardsPerRegion returns the number of lock shards per region at initialisation. Shards created later have a
// bootstrap replica and are not counted.
func shardsPerRegion(m *placementv1.Map) (n uint32) {
	for _, s := range m.GetShards() {
		if s.Id != 0 && s.BootstrapReplica == 0 && s.Region == m.Shards[0].Region {
			n++
		}
	}
	return n
}

// dataDirLockTimeout is how long to wait for an exiting mortise dev to release the data directory.
const dataDirLockTimeout = 2 * time.Second

// lockDataDir takes an exclusive file lock on the data directory, to keep out a second mortise dev.
func lockDataDir(dir string) (release func(), err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, &Error{Err: err}
	}
	f, err := os.OpenFile(filepath.Join(dir, "dev.lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, &Error{Err: err}
	}
	for end := time.Now().Add(dataDirLockTimeout); ; time.Sleep(50 * time.Millisecond) {
		err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			return func() { f.Close() }, nil
		}
		if !errors.Is(err, syscall.EWOULDBLOCK) || time.Now().After(end) {
			break
		}
	}
	f.Close()
	if errors.Is(err, syscall.EWOULDBLOCK) {
		err = fmt.Errorf("%s is in use by another mortise dev", dir)
	}
	return nil, &Error{Err: err, Next: "stop the other process, or use a different --data directory"}
}
