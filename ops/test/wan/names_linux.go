package wan

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// folder is where iproute2 keeps named namespaces.
const folder = "/run/netns"

// observer is the host number of the process that made the network.
const observer = 254

// regionID says which region of which network of which process.
type regionID struct{ pid, network, index int }

func (r regionID) namespace() string {
	return fmt.Sprintf("mortise-wan%d-%d-%d", r.pid, r.network, r.index)
}

// link is the observer's end of its way into the region.
func (r regionID) link() string { return fmt.Sprintf("mwan%d-%d", r.network, r.index) }

// addr is the address of a host. Each region has a /24 of 198.18.0.0/15, which is set
// apart for tests of networks.
func (r regionID) addr(host int) string {
	subnet := r.network*maxRegions + r.index
	return fmt.Sprintf("198.%d.%d.%d", 18+subnet/256, subnet%256, host)
}

// remove removes the region. Its namespace takes a moment to go; the link does not.
func (r regionID) remove() error {
	err := ip([]string{"-force"}, "link del "+r.link(), "netns del "+r.namespace())
	if !exists(r.namespace()) {
		return nil // whatever else was not there
	}
	return err
}

func exists(namespace string) bool {
	_, err := os.Stat(filepath.Join(folder, namespace))
	return err == nil
}

// sweep removes regions whose process is gone.
func sweep() error {
	left, err := filepath.Glob(filepath.Join(folder, "mortise-wan*"))
	if err != nil {
		return err
	}
	var errs []error
	for _, path := range left {
		var r regionID
		if _, err := fmt.Sscanf(filepath.Base(path), "mortise-wan%d-%d-%d", &r.pid, &r.network, &r.index); err == nil && unix.Kill(r.pid, 0) == unix.ESRCH {
			errs = append(errs, r.remove())
		}
	}
	return errors.Join(errs...)
}
