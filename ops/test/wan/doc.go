// Package wan emulates a wide-area network between regions on one machine, for tests.
//
// A region is a network namespace with the addresses of its hosts and one TUN device that leads to the other
// regions. A relay in the test process reads packets from each device, delays or drops them, and writes them
// to the destination's device. The relay takes the place of netem, which not every kernel has.
//
// The test process has a direct link to every region, unaffected by delays and partitions, and so can act as
// a local client in any of them.
//
// The package needs Linux, root and iproute2. New deletes the namespaces that killed tests left behind.
package wan
