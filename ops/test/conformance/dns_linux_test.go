//go:build system

package conformance

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// hostName is the name of the gateways in DNS, and in their certificates.
const hostName = "gateway.test"

// nameServer is a DNS server for drivers. All names without a hostEntry have the same IPv4 addresses.
type nameServer struct {
	ip      netip.Addr
	records atomic.Pointer[[]netip.Addr] // if there are none, queries fail
	hosts   sync.Map                     // hostEntry by first label, which a search domain does not change
}

// hostEntry is the state of one name. With the zero value, the name does not exist.
type hostEntry struct {
	ip     netip.Addr
	silent bool // queries get no response
}

// startNameServer starts a server that responds after a delay. resolv.conf cannot name a port, so each server has a
// loopback address of its own.
func startNameServer(t *testing.T, delay time.Duration) *nameServer {
	s := &nameServer{ip: netip.AddrFrom4([4]byte{127, byte(1 + rand.IntN(254)), byte(rand.IntN(256)),
		byte(4 * (1 + rand.IntN(62)))})}
	conn, err := net.ListenPacket("udp", netip.AddrPortFrom(s.ip, 53).String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	go func() {
		for {
			query := make([]byte, 512)
			n, from, err := conn.ReadFrom(query)
			if err != nil {
				return
			}
			time.AfterFunc(delay, func() {
				if response := s.answer(query[:n]); response != nil {
					conn.WriteTo(response, from)
				}
			})
		}
	}()
	return s
}

func (s *nameServer) publish(records ...netip.Addr) { s.records.Store(&records) }

func (s *nameServer) setHost(name string, e hostEntry) {
	label, _, _ := strings.Cut(name, ".")
	s.hosts.Store(label, e)
}

// answer returns the response to a query, in the format of RFC 1035, or nil.
func (s *nameServer) answer(query []byte) []byte {
	const header, typeA, serverFailure, nameError = 12, 1, 2, 3
	end := header + bytes.IndexByte(query[header:], 0) + 5 // the question has a name, a type and a class
	out := slices.Concat(query[:2], []byte{0x81, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, query[header:end])
	records := *s.records.Load()
	found, _ := s.hosts.Load(strings.ToLower(string(query[header+1:][:query[header]])))
	switch host, ok := found.(hostEntry); {
	case host.silent:
		return nil
	case host.ip.IsValid():
		records = []netip.Addr{host.ip}
	case ok:
		out[3] |= nameError
		return out
	case len(records) == 0:
		out[3] |= serverFailure
	}
	if query[end-3] == typeA {
		out[7] = byte(len(records))
		for _, ip := range records { // a pointer to the question's name, the type and class, a TTL of 0, and the data
			out = slices.Concat(out, []byte{0xc0, header, 0, typeA, 0, 1, 0, 0, 0, 0, 0, 4}, ip.AsSlice())
		}
	}
	return out
}

// serve returns the language with a driver that uses the server, by means of a mount namespace.
func (s *nameServer) serve(t *testing.T, l language) language {
	file := filepath.Join(t.TempDir(), "resolv.conf")
	if err := os.WriteFile(file, fmt.Appendf(nil, "nameserver %v\n", s.ip), 0o600); err != nil {
		t.Fatal(err)
	}
	const script = `mount --bind "$0" /etc/resolv.conf; exec "$@"`
	l.driver = slices.Concat([]string{"unshare", "--mount", "sh", "-ec", script, file}, l.driver)
	return l
}
