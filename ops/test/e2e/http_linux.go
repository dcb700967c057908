package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/socketclient"
	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// Object is a decoded JSON object.
type Object map[string]any

// Number returns an integer field, and fails the test if there is none.
func (o Object) Number(t *testing.T, field string) uint64 {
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

// Text returns a string field, and fails the test if there is none.
func (o Object) Text(t *testing.T, field string) string {
	t.Helper()
	s, ok := o[field].(string)
	if !ok {
		t.Fatalf("field %s is %v, not a string, in %v", field, o[field], o)
	}
	return s
}

// Call sends a request to the HTTP/JSON API and returns the status and body. A nil body means GET.
func Call(t *testing.T, addr, method string, body any) (int, Object) {
	t.Helper()
	code, o, err := TryCall(addr, method, body)
	if err != nil {
		t.Fatal(err)
	}
	return code, o
}

// TryCall is like Call, but returns an error instead of failing the test.
func TryCall(addr, method string, body any) (int, Object, error) {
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
	var o Object
	if err := d.Decode(&o); err != nil {
		return 0, nil, fmt.Errorf("%s: %s: response is not a JSON object: %w", method, a.Status, err)
	}
	return a.StatusCode, o, nil
}

// Describe reads a lock's state over HTTP, so that an SDK bug cannot affect the result.
func Describe(t *testing.T, addr, name string) Object {
	t.Helper()
	code, o := Call(t, addr, "Describe?name="+name, nil)
	if code != http.StatusOK {
		t.Fatalf("describe %s: %d %v", name, code, o)
	}
	return o
}

// AwaitWaiters waits until the lock has exactly the given number of waiters.
func AwaitWaiters(t *testing.T, addr, name string, want int) {
	t.Helper()
	cluster.Eventually(t, 10*time.Second, "the queue of "+name, func() error {
		if got := Describe(t, addr, name).Number(t, "waiters"); got != uint64(want) {
			return fmt.Errorf("got %d waiters, want %d", got, want)
		}
		return nil
	})
}

// HTTPGet returns the body of the response to a GET request.
func HTTPGet(ctx context.Context, url string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", url, resp.Status)
	}
	return io.ReadAll(resp.Body)
}

// SocketCall makes one call over a WebSocket, and waits up to a minute for the response.
func SocketCall(t *testing.T, conn *socketclient.Conn, method string, body any) (response Object, err error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), time.Minute)
	defer cancel()
	err = conn.Call(ctx, socketclient.Request{Method: method, Body: body}, &response)
	return response, err
}

// OpenHTTP opens a session for HTTP calls.
func OpenHTTP(t *testing.T, addr, client string, ttl time.Duration) string {
	t.Helper()
	code, o := Call(t, addr, "OpenSession", Object{"client": client, "ttl_ms": ttl.Milliseconds()})
	if code != http.StatusOK {
		t.Fatalf("OpenSession: %d %v", code, o)
	}
	return o.Text(t, "session_id")
}

// HoldStatuses returns the entries of `holds` in the response to a KeepAlive.
func HoldStatuses(o Object) (statuses []Object) {
	holds, _ := o["holds"].([]any)
	for _, h := range holds {
		statuses = append(statuses, h.(map[string]any))
	}
	return statuses
}

// RenewedHolds returns the fencing tokens of the holds that a KeepAlive lists as renewed, by lock name.
func RenewedHolds(o Object) map[string]uint64 {
	tokens := map[string]uint64{}
	for _, h := range HoldStatuses(o) {
		if h["state"] == "held" {
			token, _ := h["token"].(json.Number).Int64()
			tokens[h["name"].(string)] = uint64(token)
		}
	}
	return tokens
}
