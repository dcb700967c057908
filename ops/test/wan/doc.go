// Package wan puts regions on one machine, with distance between them, for tests.
//
// A region is a network namespace with the addresses of its hosts and one TUN device,
// through which it reaches the other regions. The relay reads what comes out of a
// region's device, keeps it for as long as the way takes, loses some of it if told so,
// and writes it into the device of the region that it goes to. It runs in the process
// that made the network, and costs about two system calls at either end of a packet's
// way. (A queueing discipline of the kernel could do the same; not every kernel has one.)
//
// The process that made the network stands beside it: it reaches the addresses of every
// region directly, without delay and whatever is cut, as a client in that region would.
// Programs run in a region by way of Region.Command.
//
// All of this needs Linux, root and iproute2. Close removes it; what a killed process
// left behind is removed by the next New.
package wan
