//go:build system

package chaos

import (
	"encoding/json"
	"net"
	"sync"

	"github.com/mortise-lock/mortise/ops/test/history"
)

// store is a fenced resource: it rejects a write if it has seen a greater fencing token for the name. It runs in
// the test process and listens on a Unix socket, which network faults do not affect.
type store struct {
	mu   sync.Mutex
	seen map[string]uint64
	log  *history.Log
}

func (s *store) serve(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer c.Close()
			var w struct {
				Client int
				Name   string
				Token  uint64
			}
			if json.NewDecoder(c).Decode(&w) != nil {
				return
			}
			s.mu.Lock()
			ok := w.Token >= s.seen[w.Name]
			s.seen[w.Name] = max(s.seen[w.Name], w.Token)
			s.log.Record(history.Event{
				At: now(), Kind: history.Write, Client: w.Client, Node: -1, Name: w.Name, Token: w.Token, Accepted: ok,
			})
			s.mu.Unlock()
			_, _ = c.Write([]byte{1}) // acknowledge only after recording
		}()
	}
}

// write sends a write to the store and waits until the store has recorded it.
func write(socket string, index int, name string, token uint64) {
	c, err := net.Dial("unix", socket)
	if err != nil {
		return
	}
	defer c.Close()
	if json.NewEncoder(c).Encode(map[string]any{"Client": index, "Name": name, "Token": token}) != nil {
		return
	}
	_, _ = c.Read(make([]byte, 1))
}
