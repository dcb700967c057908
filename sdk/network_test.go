package mortise

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
)

// logLines receives the lines of a logger.
type logLines chan string

func (l logLines) Write(p []byte) (int, error) {
	l <- string(p)
	return len(p), nil
}

func newWarningLog() (*slog.Logger, logLines) {
	lines := make(logLines, 100)
	return slog.New(slog.NewTextHandler(lines, &slog.HandlerOptions{Level: slog.LevelWarn})), lines
}

// waitingCalls have no limit apart from their context.
var waitingCalls = map[string]func(context.Context, *Client) error{
	"Lock": func(ctx context.Context, c *Client) error {
		_, err := c.Lock(ctx, "x")
		return err
	},
	"fast Lock": func(ctx context.Context, c *Client) error {
		_, err := c.Lock(ctx, "x", WithTier(Fast))
		return err
	},
	"Campaign": func(ctx context.Context, c *Client) error {
		return c.Campaign(ctx, Candidate{Name: "x", Lead: func(context.Context, *Term) error { return nil }})
	},
	"Observe": func(ctx context.Context, c *Client) error {
		for _, err := range c.Observe(ctx, "x") {
			return err
		}
		return errors.New("the sequence was empty")
	},
}

func TestWaitsForALateServiceWithAWarning(t *testing.T) {
	for name, call := range waitingCalls {
		t.Run(name, func(t *testing.T) {
			withCluster(t, nil, func(t *testing.T, b *testCluster) {
				log, lines := newWarningLog()
				time.AfterFunc(18*time.Second, func() { b.start(oneGateway[0]) })
				if err := call(t.Context(), b.open(Config{Endpoints: oneGateway, Logger: log})); err != nil {
					t.Error(err)
				}
				if n := len(lines); n != 1 || !strings.Contains(<-lines, "connection refused") {
					t.Errorf("got %d warnings, want one with the cause", n)
				}
			})
		})
	}
}

// A slowStream delays each frame, and limits the window, so that a small burst takes many round trips.
type slowStream struct{ grpc.ClientStream }

func openSlowStream(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
	opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	s, err := open(ctx, desc, cc, method, opts...)
	return slowStream{s}, err
}

func (s slowStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	time.Sleep(100 * time.Millisecond)
	m.(*lockv1.StreamResponse).Window = 4
	return err
}

func TestBurstOverASlowLinkCausesNoWarning(t *testing.T) {
	for _, tier := range []Tier{Strict, Fast} {
		withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
			log, lines := newWarningLog()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			slow := []grpc.DialOption{grpc.WithContextDialer(b.dial), grpc.WithChainStreamInterceptor(openSlowStream)}
			c, start := b.open(Config{Endpoints: oneGateway, Logger: log, DialOptions: slow}), time.Now()
			var calls sync.WaitGroup
			for i := range 100 {
				calls.Go(func() {
					if _, err := c.Lock(ctx, fmt.Sprint(i), WithTier(tier)); err != nil {
						t.Error(err)
					}
				})
			}
			calls.Wait()
			if took := time.Since(start); took < warningDelay || len(lines) > 0 {
				t.Errorf("%v: got %d warnings in %v", tier, len(lines), took)
			}
		})
	}
}

func TestCallThatEndsWithoutAServerHasTheCause(t *testing.T) {
	dropPackets := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	})
	networks := map[string][]grpc.DialOption{"connection refused": nil, "no response": {dropPackets}}
	for symptom, options := range networks {
		for name, call := range waitingCalls {
			for _, cause := range []error{context.Canceled, context.DeadlineExceeded} {
				withCluster(t, nil, func(t *testing.T, b *testCluster) {
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer cancel()
					if cause == context.Canceled {
						time.AfterFunc(time.Second/2, cancel)
					}
					err := call(ctx, b.open(Config{Endpoints: oneGateway, DialOptions: options}))
					if !errors.Is(err, cause) || !errors.Is(err, ErrUnavailable) ||
						!strings.Contains(err.Error(), symptom) {
						t.Errorf("%s: got %v, want %v and %q", name, err, cause, symptom)
					}
				})
			}
		}
	}
}

func TestNestedReaderBehindAWriterWarns(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		log, lines := newWarningLog()
		c := b.open(Config{Endpoints: oneGateway, Logger: log})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		g, err := c.RLock(ctx, "x")
		go c.Lock(ctx, "x")
		synctest.Wait()
		must(t, g, err).Do(ctx, func(ctx context.Context, _ *Grant) error {
			_, err := c.RLock(ctx, "x")
			return err
		})
		if n := len(lines); n != 1 || !strings.Contains(<-lines, "not reentrant") {
			t.Errorf("got %d warnings, want one about the reader", n)
		}
	})
}

func TestLimitCoversASlowTokenFunction(t *testing.T) {
	endpoints := []string{"127.0.0.1:1"}
	for name, call := range waitingCalls {
		withCluster(t, endpoints, func(t *testing.T, b *testCluster) {
			slow := BearerTokenFunc(func(context.Context) (string, error) {
				time.Sleep(time.Minute)
				return "token", nil
			})
			c := b.open(Config{Endpoints: endpoints, Credentials: slow})
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			start := time.Now()
			if err := call(ctx, c); !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != time.Second {
				t.Errorf("%s: got %v after %v", name, err, time.Since(start))
			}
			c.Close(ctx)
			if took := time.Since(start); took > time.Second+ackGrace {
				t.Errorf("%s: Close returned after %v", name, took)
			}
			time.Sleep(time.Minute)
		})
	}
}

func TestErrorPagesOfAProxyAreTransient(t *testing.T) {
	const reset = 0
	for _, page := range []int{reset, 200, 302, 403, 404, 500, 502} {
		for _, name := range []string{"Lock", "Observe"} {
			ctx, cancel := context.WithCancel(t.Context())
			var requests atomic.Int32
			proxy := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				if requests.Add(1) == 3 {
					cancel()
				}
				if page == reset {
					panic(http.ErrAbortHandler)
				}
				http.Error(w, "no upstream", page)
			}))
			proxy.EnableHTTP2 = true
			proxy.StartTLS()
			c, err := Open(ctx, Config{
				Endpoints: []string{proxy.Listener.Addr().String()}, Retry: RetryPolicy{Base: time.Millisecond},
				TLS: proxy.Client().Transport.(*http.Transport).TLSClientConfig,
			})
			if err != nil {
				t.Fatal(err)
			}
			if err := waitingCalls[name](ctx, c); !errors.Is(err, context.Canceled) {
				t.Errorf("%s gave up after status %d: %v", name, page, err)
			}
			c.Close(ctx)
			proxy.Close()
			cancel()
		}
	}
}

func TestPlaintextTokenNeedsTheOption(t *testing.T) {
	t.Setenv("MORTISE_ENDPOINTS", oneGateway[0])
	t.Setenv("MORTISE_AUTH_TOKEN", "token")
	for value, want := range map[string]error{
		"true": nil, "1": nil, "": ErrDenied, "false": ErrDenied, "0": ErrDenied, "Yes\r": nil, "2": ErrInvalid,
	} {
		t.Setenv("MORTISE_ALLOW_PLAINTEXT_TOKEN", value)
		withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
			cfg, err := ConfigFromEnv()
			if err == nil {
				_, err = b.open(cfg).Lock(t.Context(), "x")
			}
			if !errors.Is(err, want) || err != nil && !strings.Contains(err.Error(), "MORTISE_ALLOW_PLAINTEXT_TOKEN") {
				t.Errorf("%q: got %v, want %v", value, err, want)
			}
		})
	}
}

func TestEndpointForms(t *testing.T) {
	for endpoint, want := range map[string]error{
		"app_mortise_1:7420": nil, "Mortise.svc.:7420": nil, "[fd00::1]:7420": nil,
		"user@host:7420": ErrInvalid, "host/locks:7420": ErrInvalid, "grpc://host:7420": ErrInvalid,
	} {
		withCluster(t, []string{endpoint}, func(t *testing.T, b *testCluster) {
			c, err := Open(t.Context(), b.config(Config{Endpoints: []string{endpoint}}))
			if err == nil {
				defer c.Close(t.Context())
				_, err = c.TryLock(t.Context(), "x")
			}
			if !errors.Is(err, want) {
				t.Errorf("%s: got %v, want %v", endpoint, err, want)
			}
		})
	}
}
