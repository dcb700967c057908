package loopback

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestAddrsAreFreeAndDiffer(t *testing.T) {
	addrs, err := Addrs(100) // more than a block
	if err != nil || len(addrs) != 100 {
		t.Fatalf("%d addresses, %v", len(addrs), err)
	}
	for _, a := range addrs { // a duplicate would fail to bind
		l, err := net.Listen("tcp", a)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		if p := l.Addr().(*net.TCPAddr).Port; p < firstPort || p >= lastPort {
			t.Errorf("port %d is outside %d to %d", p, firstPort, lastPort)
		}
	}
}

// Two processes never receive the same port, even while it is unbound.
func TestProgramsShareNoPort(t *testing.T) {
	const calls, each = 100, 10
	if os.Getenv("PRINT_PORTS") != "" {
		for range calls {
			addrs, err := Addrs(each)
			if err != nil {
				t.Fatal(err)
			}
			fmt.Println(strings.Join(addrs, "\n"))
		}
		return
	}
	ours := map[string]bool{}
	for range calls {
		addrs, err := Addrs(each)
		if err != nil {
			t.Fatal(err)
		}
		for _, a := range addrs {
			ours[a] = true
		}
	}
	other := exec.Command(os.Args[0], "-test.run=^TestProgramsShareNoPort$")
	other.Env = append(os.Environ(), "PRINT_PORTS=yes")
	out, err := other.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if theirs := strings.Count(string(out), "127.0.0.1:"); theirs != calls*each {
		t.Fatalf("the other program was given %d ports:\n%s", theirs, out)
	}
	for a := range strings.Lines(string(out)) {
		if a = strings.TrimSpace(a); ours[a] {
			t.Errorf("%s was given to both", a)
		}
	}
}

// Allocation still works after a request has exhausted all ports.
func TestPortsRunOut(t *testing.T) {
	if _, err := Addrs(lastPort); err == nil {
		t.Error("got no error for more ports than exist")
	}
	if a, err := Addrs(10); err != nil || len(a) != 10 {
		t.Errorf("after exhaustion: got %v, %v", a, err)
	}
}
