package mortise

import (
	"encoding/json"
	"errors"
	"math"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
)

func TestTokenJSON(t *testing.T) {
	if b, err := json.Marshal(map[Token]Token{7: 1<<53 - 1}); string(b) != `{"7":9007199254740991}` {
		t.Errorf("Marshal = %s, %v", b, err)
	}
	for in, want := range map[string]Token{`7`: 7, `"7"`: 7, `0`: 0, `null`: 5, `9007199254740991`: 1<<53 - 1} {
		got := Token(5)
		if err := json.Unmarshal([]byte(in), &got); err != nil || got != want {
			t.Errorf("Unmarshal(%s) = %d, %v; want %d", in, got, err, want)
		}
	}
	for _, in := range []string{`-1`, `1.5`, `9007199254740992`, `""`, `"x"`, `true`, `[7]`} {
		if err := json.Unmarshal([]byte(in), new(Token)); !errors.Is(err, ErrInvalid) {
			t.Errorf("Unmarshal(%s): %v", in, err)
		}
	}
}

func TestExtremeConfig(t *testing.T) {
	for field, configs := range map[string][]Config{
		"Endpoints[0]": {{Endpoints: []string{"h:0"}}, {Endpoints: []string{"h:-1"}}, {Endpoints: []string{"h:65536"}},
			{Endpoints: []string{" h:1"}}, {Endpoints: []string{"h:1/"}}},
		"SessionTTL": {{SessionTTL: -1}, {SessionTTL: 10}, {SessionTTL: math.MaxInt64}},
		"ClusterID":  {{ClusterID: "1f2e3d4c"}, {ClusterID: strings.Repeat("A", 32)}},
		"DriftPPM":   {{DriftPPM: math.MinInt}, {DriftPPM: math.MaxInt}},
		"Retry": {{Retry: RetryPolicy{Base: math.MaxInt64}}, {Retry: RetryPolicy{Max: math.MaxInt64}},
			{Retry: RetryPolicy{Base: 1, Max: 1}}, {Retry: RetryPolicy{Max: -1}}},
		"DialOptions[0]": {{DialOptions: []grpc.DialOption{nil}}},
	} {
		for i, cfg := range configs {
			err := cfg.WithDefaults().Validate()
			if !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), field) {
				t.Errorf("%s, case %d: %v", field, i, err)
			}
		}
	}
	cfg := Config{Endpoints: []string{"[fe80::1%eth0]:65535"}, Retry: RetryPolicy{Max: 10 * time.Millisecond}}
	if err := cfg.WithDefaults().Validate(); err != nil {
		t.Error(err)
	}
}

func TestExtremeArguments(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		c, ctx := b.open(Config{Endpoints: oneGateway}), t.Context()
		g := b.lock(c, "long", WithMaxHold(math.MaxInt64), WithLockDelay(0), WithOnQueued(nil), WithOnSuspect(nil))
		<-time.After(time.Minute)
		if err := g.Err(); err != nil {
			t.Fatal(err)
		}
		for i, o := range []AcquireOption{nil, WithMaxHold(0), WithMaxHold(math.MinInt64), WithLockDelay(-1),
			WithLockDelay(math.MaxInt64)} {
			if _, err := c.Lock(ctx, "x", o); !errors.Is(err, ErrInvalid) {
				t.Errorf("acquire option %d: %v", i, err)
			}
		}
		for i, o := range []SessionOption{nil, WithTTL(0), WithTTL(-1), WithTTL(math.MaxInt64)} {
			if _, err := c.NewSession(ctx, o); !errors.Is(err, ErrInvalid) {
				t.Errorf("session option %d: %v", i, err)
			}
		}
		for _, p := range []Permits{{}, {-1, -1}, {1, math.MaxInt}, {math.MaxInt, 1}} {
			if _, err := c.Acquire(ctx, "x", p); !errors.Is(err, ErrInvalid) {
				t.Errorf("%+v: %v", p, err)
			}
		}
		if err := c.Do(ctx, "x", nil); !errors.Is(err, ErrInvalid) {
			t.Errorf("Do without a function: %v", err)
		}
	})
}
