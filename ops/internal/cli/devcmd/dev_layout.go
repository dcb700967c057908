package devcmd

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/loopback"
)

// maxDevNodes limits the size of a dev cluster across all regions.
const maxDevNodes = 64

// devNode is one node of a dev cluster.
type devNode struct {
	name, dir, file string
	loaded          *config.Loaded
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
		return cli.Usagef("mortise dev --regions eu,us", "--regions must name at least one region")
	}
	for i, r := range f.regions {
		switch {
		case !config.IsLabel(r):
			return cli.Usagef("mortise dev --regions eu,us",
				"--regions must be names of 1 to 64 letters, digits, dots, underscores and hyphens, got %q", r)
		case slices.Contains(f.regions[:i], r):
			return cli.Usagef("mortise dev --regions eu,us", "--regions lists %s twice", r)
		}
	}
	return nil
}

// loadOrCreate loads the node configurations from the data directory, or creates them and the cluster key.
func (f *devFlags) loadOrCreate() (nodes []*devNode, err error) {
	old, err := filepath.Glob(filepath.Join(f.data, "n*", "config.yaml"))
	if err != nil {
		return nil, err
	}
	if len(old) > 0 && f.secure && !f.certs().Has("ca") {
		return nil, cli.Usagef("mortise dev --data "+f.data,
			"the cluster in %s was created without --secure; omit --secure or use another directory", f.data)
	}
	f.secure = f.secure || len(old) > 0 && f.certs().Has("ca")
	if f.secure {
		if err := f.issueCerts(); err != nil {
			return nil, err
		}
		if err := f.loadToken(); err != nil {
			return nil, err
		}
	}
	if len(old) > 0 {
		for i := range old {
			n := f.node(i)
			n.loaded, err = config.Load(config.Sources{File: n.file})
			if err != nil {
				return nil, err
			}
			nodes = append(nodes, n)
		}
		if err := f.matchExisting(nodes); err != nil {
			return nil, err
		}
		return nodes, f.updateSuperusers(nodes)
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
		// Clients know a dev cluster by the address of its gateway. The nodes get other addresses each time.
		c.LeaseFile = config.DefaultLeaseFile(f.environ, "dev-"+f.grpc+"-"+n.name)
		if f.nodes < 3 {
			c.Zone = "" // zone-aware placement needs three zones
		}
		n.loaded, err = f.writeConfig(n.file, c)
		if err != nil {
			return nil, err
		}
		nodes = append(nodes, n)
	}
	return nodes, nil
}

// updateSuperusers rewrites the stored configurations that lack the console's present token.
func (f *devFlags) updateSuperusers(nodes []*devNode) (err error) {
	superusers := f.serverConfig().Auth.Superusers
	for _, n := range nodes {
		if c := n.loaded.Config; err == nil && f.secure && !slices.Equal(c.Auth.Superusers, superusers) {
			c.Auth.Superusers = superusers
			n.loaded, err = f.writeConfig(n.file, c)
		}
	}
	return err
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
	if !f.regionsSet {
		f.regions = regions
	} else if !sameSet(f.regions, regions) {
		return f.mismatch("regions", cli.List(f.regions), cli.List(regions))
	}
	perRegion, redis := len(nodes)/len(regions), nodes[0].loaded.Redis
	if f.nodesSet && f.totalNodes() != len(nodes) {
		return f.mismatch("nodes", f.nodes, fmt.Sprint(perRegion, f.perRegionSuffix()))
	}
	if given := f.redis.Primaries; len(given) > 0 && !sameSet(given, redis.Primaries) {
		return f.mismatch("redis", cli.List(given), cmp.Or(strings.Join(redis.Primaries, ","), "the embedded backend"))
	}
	f.nodes, f.redis = perRegion, redis
	return nil
}

func sameSet(a, b []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}

// mismatch returns the error for a flag that contradicts the existing cluster.
func (f *devFlags) mismatch(flag string, given, have any) error {
	return cli.Usagef("mortise dev --data "+f.data,
		"--%s is %v, but the cluster in %s has %v; omit --%[1]s or use another directory", flag, given, f.data, have)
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
	if err = cmp.Or(err, os.MkdirAll(filepath.Dir(file), 0o700)); err == nil {
		err = os.WriteFile(file, b, 0o600)
	}
	if err != nil {
		return nil, err
	}
	return config.Load(config.Sources{File: file})
}

// summary formats the cluster's size and, with several regions, the nodes of each.
func (f *devFlags) summary(nodes []*devNode) string {
	text := cli.Plural(len(nodes), "node")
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
	return text + ", " + cli.Plural(int(f.shards), "shard") + f.perRegionSuffix()
}

// dataDirLockTimeout is how long to wait for an exiting mortise dev to release the data directory.
const dataDirLockTimeout = 2 * time.Second

// lockDataDir takes an exclusive file lock on the data directory, to keep out a second mortise dev.
func lockDataDir(dir string) (release func(), err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(dir, "dev.lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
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
	return nil, cli.Failf("stop the other process, or use a different --data directory", "%w", err)
}
