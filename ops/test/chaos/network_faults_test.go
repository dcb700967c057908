//go:build system

package chaos

import (
	"bufio"
	"testing"
)

// TestNetworkFaults checks that each network fault blocks exactly the intended directions and can be undone.
func TestNetworkFaults(t *testing.T) {
	n := newNetwork(t)
	a, b := n.addHost("a"), n.addHost("b")
	delivered := func(from, to *host) bool {
		t.Helper()
		l := to.role("listen")
		out, err := l.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		in, err := l.StdinPipe()
		if err != nil {
			t.Fatal(err)
		}
		defer in.Close()
		if err := l.Start(); err != nil {
			t.Fatal(err)
		}
		lines := bufio.NewScanner(out)
		if !lines.Scan() || lines.Text() != "ready" {
			t.Fatalf("the listener printed %q, want ready", lines.Text())
		}
		if err := from.role("send", to.addr).Run(); err != nil {
			t.Fatal(err)
		}
		in.Close()
		lines.Scan()
		_ = l.Wait()
		return lines.Text() == "received"
	}
	check := func(desc string, ab, ba bool) {
		t.Helper()
		// A cut also drops ARP replies, so the open direction is checked first, while its entry is still valid.
		var x, y bool
		if ab {
			x, y = delivered(a, b), delivered(b, a)
		} else {
			y, x = delivered(b, a), delivered(a, b)
		}
		if x != ab || y != ba {
			t.Errorf("%s: delivered a to b %v, b to a %v; want %v and %v", desc, x, y, ab, ba)
		}
	}
	// Retry, because a link that has just come up and a failed ARP entry both take time to recover.
	checkConnected := func(desc string) {
		t.Helper()
		for range 5 {
			if delivered(a, b) && delivered(b, a) {
				return
			}
		}
		check(desc, true, true)
	}
	checkConnected("initially")
	for _, c := range []struct {
		desc   string
		cut    func() func()
		ab, ba bool
	}{
		{"a unplugged", a.unplug, false, false},
		{"a drops outbound", a.dropOutbound, false, true},
		{"a drops inbound", a.dropInbound, true, false},
		{"a drops packets to b", func() func() { return a.dropTo(b) }, false, true},
	} {
		heal := c.cut()
		check(c.desc, c.ab, c.ba)
		heal()
		checkConnected(c.desc + ", healed")
	}
}
