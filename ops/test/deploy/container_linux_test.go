//go:build system

package deploy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/atomicfile"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/netns"
)

// The entry point and the user of the image. TestDockerfile compares them with the Dockerfile.
const (
	entrypoint = "/usr/local/bin/mortise"
	imageUser  = 65532
)

// network is a bridge with containers. It is safe for concurrent use.
type network struct {
	t   *testing.T
	dir string
	hub netns.Namespace

	mu         sync.Mutex
	containers []*container
	hosts      map[string][]string // host names by IP address
}

// container is the environment of one process.
type container struct {
	name, ip, root string
	ns             netns.Namespace
	proc           *cluster.Process // nil until start
}

func newNetwork(t *testing.T) *network {
	netns.SkipUnlessRoot(t)
	need(t, "ip", "unshare")
	hub, err := netns.New(t.Name())
	must(t, err)
	n := &network{t: t, dir: t.TempDir(), hub: hub}
	t.Cleanup(func() {
		for _, c := range n.containers {
			if c.proc != nil {
				c.proc.Kill()
				if t.Failed() {
					t.Logf("log of %s at %s:\n%s", c.name, c.ip, cluster.Tail(c.proc.Log, 3000))
				}
			}
			c.ns.Delete()
		}
		hub.Delete()
	})
	must(t, hub.IP("link add br0 type bridge", "addr add 10.77.0.1/16 dev br0", "link set br0 up"))
	return n
}

// create returns a container with an address that was never used before.
func (n *network) create(name string) (*container, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	id := len(n.containers) + 2
	c := &container{name: name, ip: fmt.Sprint("10.77.0.", id), root: filepath.Join(n.dir, fmt.Sprint(id))}
	n.containers = append(n.containers, c)
	binary, err := os.ReadFile(cluster.Binary)
	if err != nil {
		return nil, err
	}
	c.ns, err = netns.New(fmt.Sprint(n.t.Name(), id))
	if err != nil {
		return nil, err
	}
	port := fmt.Sprint("port", id)
	return c, errors.Join(c.ns.Connect(n.hub, port), n.hub.IP("link set "+port+" master br0"),
		c.ns.IP("addr add "+c.ip+"/16 dev eth0"), os.MkdirAll(filepath.Join(c.root, "proc"), 0o755),
		c.write(entrypoint, binary, 0o755), n.writeHosts(c))
}

// setHosts replaces the host names that all containers resolve.
func (n *network) setHosts(hosts map[string][]string) (err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if fmt.Sprint(hosts) != fmt.Sprint(n.hosts) {
		n.hosts = maps.Clone(hosts)
		for _, c := range n.containers {
			err = errors.Join(err, n.writeHosts(c))
		}
	}
	return err
}

func (n *network) writeHosts(c *container) error {
	var text []byte
	for ip, names := range n.hosts {
		for _, name := range names {
			text = fmt.Appendln(text, ip, name)
		}
	}
	return c.write("/etc/hosts", text, 0o644)
}

// get returns an error unless the URL responds with 200. Like the kubelet, it does not verify certificates.
func (n *network) get(url string) error {
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{
		DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		DialContext: func(ctx context.Context, network, address string) (conn net.Conn, err error) {
			err = n.hub.Do(func() error {
				conn, err = new(net.Dialer).DialContext(ctx, network, address)
				return err
			})
			return conn, err
		},
	}}
	r, err := client.Get(url)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if body, _ := io.ReadAll(r.Body); r.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s: %s", url, r.Status, body)
	}
	return nil
}

// write creates a file that root owns, in the group of the image's user.
func (c *container) write(path string, data []byte, mode os.FileMode) error {
	path = filepath.Join(c.root, path)
	return errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), atomicfile.Write(path, data, mode),
		os.Chown(path, 0, imageUser))
}

// attach moves the volume from its current directory to a path in the container, and returns its new directory. An
// empty string creates a volume.
func (c *container) attach(volume, path string) (string, error) {
	path = filepath.Join(c.root, path)
	if volume == "" {
		return path, errors.Join(os.MkdirAll(path, 0o755), os.Chown(path, imageUser, imageUser))
	}
	return path, errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.Rename(volume, path))
}

func (c *container) command(env []string, args ...string) *exec.Cmd {
	unshare, _ := exec.LookPath("unshare")
	id := fmt.Sprint(imageUser)
	cmd := c.ns.Command(unshare,
		append([]string{"--mount-proc", "--root", c.root, "--setuid", id, "--setgid", id, entrypoint}, args...)...)
	cmd.Env = append([]string{}, env...)
	return cmd
}

func (c *container) start(cmd *exec.Cmd) (err error) {
	c.proc, err = cluster.Spawn(c.name, c.root+".log", cmd)
	return err
}
