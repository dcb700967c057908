package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

func locks(t *testing.T, addr string) lockv1.LockServiceClient {
	return lockv1.NewLockServiceClient(cluster.Dial(t, addr))
}

// object is a decoded JSON object.
type object map[string]any

func (o object) number(t *testing.T, field string) uint64 {
	t.Helper()
	n, ok := o[field].(json.Number)
	if !ok {
		t.Fatalf("field %s is %v, not a number, in %v", field, o[field], o)
	}
	i, err := n.Int64()
	if err != nil {
		t.Fatal(err)
	}
	return uint64(i)
}

func (o object) text(t *testing.T, field string) string {
	t.Helper()
	s, ok := o[field].(string)
	if !ok {
		t.Fatalf("field %s is %v, not a string, in %v", field, o[field], o)
	}
	return s
}

// call sends a request to the HTTP/JSON API and returns the status and body. A nil body means GET.
func call(t *testing.T, addr, method string, body any) (int, object) {
	t.Helper()
	code, o, err := tryCall(addr, method, body)
	if err != nil {
		t.Fatal(err)
	}
	return code, o
}

func tryCall(addr, method string, body any) (int, object, error) {
	verb := http.MethodGet
	var in io.Reader
	switch b := body.(type) {
	case nil:
	case string:
		verb, in = http.MethodPost, bytes.NewBufferString(b)
	default:
		j, err := json.Marshal(b)
		if err != nil {
			return 0, nil, err
		}
		verb, in = http.MethodPost, bytes.NewReader(j)
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, verb, "http://"+addr+"/v1/LockService/"+method, in)
	if err != nil {
		return 0, nil, err
	}
	a, err := http.DefaultClient.Do(r)
	if err != nil {
		return 0, nil, err
	}
	defer a.Body.Close()
	d := json.NewDecoder(a.Body)
	d.UseNumber()
	var o object
	if err := d.Decode(&o); err != nil {
		return 0, nil, fmt.Errorf("%s: %s: response is not a JSON object: %w", method, a.Status, err)
	}
	return a.StatusCode, o, nil
}

// open returns an SDK client that is closed at the end of the test.
func open(t *testing.T, owner string, ttl time.Duration, endpoints ...string) *mortise.Client {
	t.Helper()
	return openWith(t, mortise.Config{Endpoints: endpoints, ClientName: owner, SessionTTL: ttl})
}

func openWith(t *testing.T, cfg mortise.Config) *mortise.Client {
	t.Helper()
	c, err := mortise.Open(context.Background(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
		defer cancel()
		_ = c.Close(ctx) // the cluster may be gone by now
	})
	return c
}

// lock acquires name, and fails the test if it is not granted in time.
func lock(t *testing.T, c *mortise.Client, name string, within time.Duration) *mortise.Grant {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	g, err := c.Lock(ctx, name)
	if err != nil {
		t.Fatalf("lock %s: %v", name, err)
	}
	return g
}

// describe reads a lock's state over HTTP, so that an SDK bug cannot affect the result.
func describe(t *testing.T, addr, name string) object {
	t.Helper()
	code, o := call(t, addr, "Describe?name="+name, nil)
	if code != http.StatusOK {
		t.Fatalf("describe %s: %d %v", name, code, o)
	}
	return o
}

// awaitWaiters waits until the lock has exactly the given number of waiters.
func awaitWaiters(t *testing.T, addr, name string, want int) {
	t.Helper()
	cluster.Eventually(t, 10*time.Second, "the queue of "+name, func() error {
		if got := describe(t, addr, name).number(t, "waiters"); got != uint64(want) {
			return fmt.Errorf("got %d waiters, want %d", got, want)
		}
		return nil
	})
}

// releaseAll checks that none of the grants was lost, and releases them.
func releaseAll(t *testing.T, held []*mortise.Grant) {
	t.Helper()
	for _, g := range held {
		if err := g.Err(); err != nil {
			t.Errorf("the holder lost %s: %v", g.Name(), err)
			continue
		}
		release(t, g)
	}
}

// release releases a grant, and fails the test on error.
func release(t *testing.T, g *mortise.Grant) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if err := g.Release(ctx); err != nil {
		t.Fatalf("release %s: %v", g.Name(), err)
	}
}

// admin runs CLI commands against the given gateways.
type admin struct {
	t         *testing.T
	endpoints []string
}

// try runs a command and returns its stdout, or an error if the exit status is not 0.
func (o admin) try(line string) (string, error) {
	out, errs, status := cluster.CLI(o.t, []string{"MORTISE_ENDPOINTS=" + strings.Join(o.endpoints, ",")},
		strings.Fields(line)...)
	if status != 0 {
		return "", fmt.Errorf("mortise %s: exit status %d: %s%s", line, status, out, errs)
	}
	return out, nil
}

// do runs a command that must succeed and print the given text to stdout.
func (o admin) do(line, want string) string {
	o.t.Helper()
	started := time.Now()
	out, err := o.try(line)
	if err != nil {
		o.t.Fatal(err)
	}
	if !strings.Contains(out, want) {
		o.t.Fatalf("mortise %s printed %q, want %q", line, out, want)
	}
	o.t.Logf("mortise %s: %s (after %v)", line, strings.TrimSpace(out), time.Since(started).Round(time.Millisecond))
	return out
}
