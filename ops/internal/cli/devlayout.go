package cli

import (
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/loopback"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// maxDevNodes is how many nodes run on one machine.
const maxDevNodes = 64

// devNode is one node of a dev cluster.
type devNode struct {
	name, folder, file string
	loaded             *config.Loaded
	cmd                *exec.Cmd
	log                *os.File
}

// all is the number of nodes.
func (f *devFlags) all() int { return f.nodes * len(f.regions) }

// each is what follows a number that holds for every region.
func (f *devFlags) each() string {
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
			return usagef("mortise dev --regions eu,us", "--regions must be names of 1 to 64 letters, digits, dots, underscores and hyphens; %q is not", r)
		case slices.Contains(f.regions[:i], r):
			return usagef("mortise dev --regions eu,us", "--regions must name each region once; %s is there twice", r)
		}
	}
	return nil
}

// layOut reads the cluster in the data folder, or plans a new one.
func (f *devFlags) layOut() (nodes []*devNode, key string, err error) {
	keyFile := filepath.Join(f.data, "key")
	if err := os.MkdirAll(f.data, 0o700); err != nil {
		return nil, "", err
	}
	old, err := filepath.Glob(filepath.Join(f.data, "n*", "config.yaml"))
	if err != nil {
		return nil, "", err
	}
	if len(old) > 0 {
		for i := range old {
			n := f.node(i)
			if n.loaded, err = config.Load(config.Sources{File: n.file}); err != nil {
				return nil, "", err
			}
			nodes = append(nodes, n)
		}
		if err := f.match(nodes); err != nil {
			return nil, "", err
		}
		b, err := os.ReadFile(keyFile)
		return nodes, strings.TrimSpace(string(b)), err
	}
	var random [32]byte
	if _, err := rand.Read(random[:]); err != nil {
		return nil, "", err
	}
	key = hex.EncodeToString(random[:])
	if err := os.WriteFile(keyFile, []byte(key+"\n"), 0o600); err != nil {
		return nil, "", err
	}
	at, err := loopback.Addrs(4 * f.all())
	if err != nil {
		return nil, "", err
	}
	var gossip []string
	for i := range f.all() {
		gossip = append(gossip, at[4*i+1])
	}
	for i := range f.all() {
		n := f.node(i)
		c := config.Default()
		// The first node by name is in the first region, which makes that the home of all names.
		c.Name, c.Region, c.Zone = n.name, f.regions[i/f.nodes], string(rune('a'+i%f.nodes%3))
		c.DataDir, c.PIDFile, c.ClusterKeyFile = filepath.Join(n.folder, "data"), filepath.Join(n.folder, "pid"), keyFile
		c.Listen, c.Gossip.Listen, c.Gateway.GRPC, c.Gateway.HTTP = at[4*i], at[4*i+1], at[4*i+2], at[4*i+3]
		c.Gossip.Join = gossip
		if f.nodes < 3 {
			c.Zone = "" // two zones can't be spread over
		}
		if err := os.MkdirAll(n.folder, 0o700); err != nil {
			return nil, "", err
		}
		if n.loaded, err = f.write(n.file, c); err != nil {
			return nil, "", err
		}
		nodes = append(nodes, n)
	}
	return nodes, key, nil
}

// match compares what was asked for with a cluster that is there already, and takes
// over what was not said.
func (f *devFlags) match(nodes []*devNode) error {
	var regions []string
	for _, n := range nodes {
		if !slices.Contains(regions, n.loaded.Region) {
			regions = append(regions, n.loaded.Region)
		}
	}
	// In another order they are the same, with the gateway elsewhere.
	if f.regionsSet && !slices.Equal(slices.Sorted(slices.Values(f.regions)), slices.Sorted(slices.Values(regions))) {
		return usagef("mortise dev --data "+f.data, "--regions is %s, and the cluster in %s has %s; leave --regions out, or use another folder",
			strings.Join(f.regions, ","), f.data, strings.Join(regions, ","))
	}
	if !f.regionsSet {
		f.regions = regions
	}
	if f.nodesSet && f.all() != len(nodes) {
		return usagef("mortise dev --data "+f.data, "--nodes is %d, and the cluster in %s has %d%s; leave --nodes out, or use another folder",
			f.nodes, f.data, len(nodes)/len(regions), f.each())
	}
	f.nodes = len(nodes) / len(regions)
	return nil
}

func (f *devFlags) node(i int) *devNode {
	name := fmt.Sprintf("n%d", i+1)
	folder := filepath.Join(f.data, name)
	return &devNode{name: name, folder: folder, file: filepath.Join(folder, "config.yaml")}
}

// write keeps a configuration as a file and reads it back as a server would.
func (f *devFlags) write(file string, c config.Config) (*config.Loaded, error) {
	b, err := config.Write(c)
	if err == nil {
		err = os.WriteFile(file, b, 0o600)
	}
	if err != nil {
		return nil, err
	}
	return config.Load(config.Sources{File: file})
}

// extent says how large the cluster is, and with several regions which nodes are where.
func (f *devFlags) extent(nodes []*devNode) string {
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
	return text + ", " + plural(int(f.shards), "shard") + f.each()
}

// shardsPerRegion is how many lock shards each region got when the cluster was made.
// Those that were made later have a founder, and their regions may have come later.
func shardsPerRegion(m *placementv1.Map) (n uint32) {
	for _, s := range m.GetShards() {
		if s.Id != 0 && s.BootstrapReplica == 0 && s.Region == m.Shards[0].Region {
			n++
		}
	}
	return n
}
