//go:build system

package conformance

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// The interfaces of TestFeatures besides the SDKs. Their drivers run in the test's process, and implement only the
// requests that the features make.
const httpAPI, commandLine, console = "http", "cli", "console"

var (
	interfaces = []string{
		golang.name, python.name, asyncio.name, typescript.name, java.name, httpAPI, commandLine, console,
	}
	localDrivers = map[string]func(*localCall) error{
		httpAPI: (*localCall).overHTTP, commandLine: (*localCall).inCLI, console: (*localCall).inConsole,
	}
)

// localCall is a request in a local driver, with what it has produced.
type localCall struct {
	request
	on     *localCall
	client *localClient
	result reply

	version string    // of a watch over HTTP
	command *exec.Cmd // that holds a grant or watches
	stdin   io.Closer
	stdout  *bufio.Reader
}

// localClient is the result of opOpen.
type localClient struct {
	http.Client
	endpoint, session string
	watches           sync.Map // the keys are the calls of opWatch in the CLI
}

func startLocalDriver(t *testing.T, name string, serve func(*localCall) error) *contractDriver {
	requests, in := io.Pipe()
	replies, out := io.Pipe()
	t.Cleanup(func() { _, _ = in.Close(), out.Close() })
	d := &contractDriver{sdk: language{name: name, grpc: name == commandLine}, in: in}
	go d.readReplies(replies)
	go func() {
		calls := map[uint64]*localCall{}
		for decoder := json.NewDecoder(requests); ; {
			c := &localCall{}
			if decoder.Decode(&c.request) != nil {
				return
			}
			calls[c.ID], c.on = c, calls[c.On]
			if c.Op == opOpen {
				c.client = &localClient{endpoint: c.Endpoint}
				c.client.Transport = &http.Transport{MaxIdleConnsPerHost: 1 << 16}
			} else {
				c.client = c.on.client
			}
			go func() {
				err := serve(c)
				c.result.ID, c.result.Outcome, c.result.Message = c.ID, outcomeOf(err), fmt.Sprint(err)
				json.NewEncoder(out).Encode(c.result)
			}()
		}
	}()
	return d
}

type object = map[string]any

// httpResponse has the fields of all responses that the drivers read.
type httpResponse struct {
	Session       string `json:"session_id"`
	Granted       bool
	Token         uint64
	Handle        string
	Version       string
	Locks         []struct{}
	NextPageToken string `json:"next_page_token"`
}

func (c *localClient) body(response *http.Response, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", response.Status, body)
	}
	return body, err
}

func (c *localClient) call(method string, fields object) (r httpResponse, err error) {
	text, _ := json.Marshal(fields)
	body, err := c.body(c.Post(c.endpoint+"/v1/LockService/"+method, "application/json", bytes.NewReader(text)))
	return r, cmp.Or(err, json.Unmarshal(body, &r))
}

func (c *localClient) read(method string, fields object) (r httpResponse, err error) {
	query := url.Values{}
	for key, value := range fields {
		query.Set(key, fmt.Sprint(value))
	}
	body, err := c.body(c.Get(c.endpoint + "/v1/LockService/" + method + "?" + query.Encode()))
	return r, cmp.Or(err, json.Unmarshal(body, &r))
}

// overHTTP makes the calls of docs/use/http-api.md.
func (c *localCall) overHTTP() error {
	var r httpResponse
	var err error
	switch client := c.client; c.Op {
	case opOpen:
		r, err = client.call("OpenSession", object{"client": httpAPI, "ttl_ms": c.TTL})
		client.session = r.Session
	case opLock:
		err = c.acquire(object{"min_hold_ms": c.MinHold})
	case opRelease:
		err = c.on.release()
	case opReserve:
		err = c.acquire(object{"min_hold_ms": c.Duration, "reservation_key": 1 + rand.Uint64N(1<<52)})
		err = cmp.Or(err, c.release())
	case opUnreserve:
		if err = c.acquire(object{}); err == nil {
			_, err = client.call("SetMinHold", object{"name": c.Name, "token": c.result.Token, "seq": 1})
			err = cmp.Or(err, c.release())
		}
	case opShow, opWatch:
		r, err = client.read("Describe", object{"name": c.Name})
		c.version = r.Version
	case opNext:
		_, err = client.read("Describe", object{"name": c.on.Name, "version": c.on.version, "wait_ms": 30 * second})
	case opCount:
		for more := true; more; more = r.NextPageToken != "" {
			r, err = client.read("List", object{"prefix": c.Name, "page_token": r.NextPageToken, "page_size": listPage})
			c.result.Count += len(r.Locks)
		}
	case opClose:
		if client.session != "" {
			_, err = client.call("CloseSession", object{"session_id": client.session})
			client.session = ""
		}
		go client.CloseIdleConnections() // not part of the measured close
	default:
		err = errors.ErrUnsupported
	}
	return err
}

func (c *localCall) acquire(fields object) error {
	fields["name"], fields["mode"] = c.Name, cmp.Or(c.Mode, "exclusive")
	if c.Limit > 0 {
		fields["limit"] = c.Limit
	}
	if c.FastTTL > 0 {
		fields["tier"], fields["ttl_ms"] = "fast", c.FastTTL
	} else {
		fields["session_id"] = c.client.session
	}
	if c.Handle == "" {
		fields["wait_ms"] = 30 * second
	} else {
		parts := strings.Split(c.Handle, ".")
		fields["claim"], fields["reservation_key"] = json.Number(parts[2]), json.Number(parts[3])
	}
	r, err := c.client.call("Acquire", fields)
	if err == nil && !r.Granted {
		return errors.New("the lock was not granted")
	}
	c.result.Token, c.result.Handle = r.Token, r.Handle
	return err
}

func (c *localCall) release() error {
	fields := object{"name": c.Name, "token": c.result.Token}
	if c.FastTTL > 0 {
		fields["tier"] = "fast"
	}
	_, err := c.client.call("Release", fields)
	return err
}

// inConsole loads a page without its scripts and styles, which a browser caches.
func (c *localCall) inConsole() error {
	get := func(page string) ([]byte, error) {
		return c.client.body(c.client.Get(c.client.endpoint + "/ui/" + page + url.QueryEscape(c.Name)))
	}
	switch c.Op {
	case opOpen:
	case opClose:
		c.client.CloseIdleConnections()
	case opShow:
		_, err := get("lock?name=")
		return err
	case opCount:
		page, err := get("locks?prefix=")
		c.result.Count = bytes.Count(page, []byte(`href="lock?name=`))
		return err
	default:
		return errors.ErrUnsupported
	}
	return nil
}

// inCLI runs a command for each call.
func (c *localCall) inCLI() error {
	switch c.Op {
	case opOpen:
	case opLock, opLockAll, opLockAny:
		return c.startCLI(append(c.runArguments(), "--", "sh", "-c", "echo; exec cat")...)
	case opRelease:
		return cmp.Or(c.on.stdin.Close(), c.on.command.Wait())
	case opReserve:
		handle, err := c.cli("reserve", "--for", c.Duration.duration().String(), c.Name).Output()
		c.result.Handle = strings.TrimSpace(string(handle))
		return err
	case opUnreserve:
		return c.cli("unreserve", c.Handle).Run()
	case opShow:
		return c.cli("show", c.Name).Run()
	case opCount:
		var r httpResponse
		out, err := c.cli("ls", c.Name, "--limit", "100000000", "-o", "json").Output()
		err = cmp.Or(err, json.Unmarshal(out, &r))
		c.result.Count = len(r.Locks)
		return err
	case opWatch:
		defer c.client.watches.Store(c, nil)
		return c.startCLI("watch", c.Name, "-o", "json")
	case opNext:
		_, err := c.on.stdout.ReadString('\n')
		return err
	case opClose:
		for watch := range c.client.watches.Range {
			watch.(*localCall).command.Process.Kill()
			watch.(*localCall).command.Wait()
		}
	default:
		return errors.ErrUnsupported
	}
	return nil
}

func (c *localCall) runArguments() []string {
	args := []string{"run"}
	switch {
	case c.Handle != "":
		return append(args, "--claim", c.Handle)
	case c.Op == opLockAny:
		return append(append(args, "--any", "--count", strconv.Itoa(max(c.Count, 1))), c.Names...)
	case c.Op == opLockAll:
		return append(args, c.Names...)
	case c.Mode == "shared":
		args = append(args, "--shared")
	case c.Mode == "counted" && c.Limit == 0:
		args = append(args, "--permits", "1")
	case c.Mode == "counted":
		args = append(args, "--permits", "1/"+strconv.Itoa(c.Limit))
	case c.FastTTL > 0:
		args = append(args, "--tier", "fast")
	case c.MinHold > 0:
		args = append(args, "--min-hold", c.MinHold.duration().String())
	}
	return append(args, c.Name)
}

func (c *localCall) cli(args ...string) *exec.Cmd {
	cmd := exec.Command(cluster.Binary, append([]string{"lock", "--endpoints", c.client.endpoint}, args...)...)
	cmd.Stderr, cmd.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

// startCLI starts a command, and waits for its first line.
func (c *localCall) startCLI(args ...string) error {
	c.command = c.cli(args...)
	stdin, inErr := c.command.StdinPipe()
	stdout, outErr := c.command.StdoutPipe()
	if err := cmp.Or(inErr, outErr, c.command.Start()); err != nil {
		return err
	}
	c.stdin, c.stdout = stdin, bufio.NewReader(stdout)
	_, err := c.stdout.ReadString('\n')
	return err
}
