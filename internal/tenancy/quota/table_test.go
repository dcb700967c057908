package quota

import (
	"fmt"
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/encoding/prototext"
)

// parse returns quotas from lines such as `CLIENT a* rate:5 holds:2`.
func parse(t testing.TB, lines ...string) *placementv1.Quotas {
	t.Helper()
	quotas := new(placementv1.Quotas)
	for _, line := range lines {
		f := strings.SplitN(line, " ", 3)
		q := new(placementv1.Quota)
		if err := prototext.Unmarshal([]byte("scope:QUOTA_SCOPE_"+f[0]+" "+f[2]), q); err != nil {
			t.Fatal(err)
		}
		q.Pattern, quotas.Quotas = f[1], append(quotas.Quotas, q)
	}
	return quotas
}

func TestInheritance(t *testing.T) {
	table := NewTable(parse(t,
		"CLIENT batch-7 rate:0", "CLIENT * rate:10 burst:50 sessions:3", "CLIENT batch-* rate:100 max_ttl_ms:5000",
		"CLIENT web holds:9", "NAME * waiters:20", "NAME config/* rate:0", "PREFIX a/ rate:5", "PREFIX a/b/ holds:1"))
	for s, want := range map[Subject]Limits{
		{Client, "other"}:    {Rate: 10, Burst: 50, Sessions: 3},
		{Client, "web"}:      {Rate: 10, Burst: 50, Sessions: 3, Holds: 9},
		{Client, "batch-1"}:  {Rate: 100, Burst: 100, Sessions: 3, MaxTTL: 5 * time.Second},
		{Client, "batch-7"}:  {Sessions: 3, MaxTTL: 5 * time.Second},
		{Name, "a/b"}:        {Rate: DefaultNameRate, Burst: DefaultNameBurst, Waiters: 20},
		{Name, "config/all"}: {Waiters: 20},
		{Prefix, "a/b/"}:     {Holds: 1},
		{Prefix, "a/c/"}:     {},
	} {
		if got := table.Limits(s); got != want {
			t.Errorf("%v: got %+v, want %+v", s, got, want)
		}
	}
	if l := NewTable(parse(t, "NAME * rate:5")).Limits(Subject{Name, "any"}); l.Burst != 5 {
		t.Errorf("the default burst outlives its rate: %+v", l)
	}
	if l := NewTable(nil).Limits(Subject{Client, "any"}); l != (Limits{}) {
		t.Errorf("clients are limited by default: %+v", l)
	}
}

func TestValidate(t *testing.T) {
	for line, want := range map[string]string{
		"UNSPECIFIED a rate:1":     "scope",
		"CLIENT  rate:1":           "1 to 512 bytes",
		"CLIENT a*b rate:1":        "only at its end",
		"PREFIX a/* rate:1":        "literal",
		"CLIENT taken rate:1":      "twice",
		"NAME a rate:10000001":     "at most",
		"NAME a burst:5":           "requires a rate",
		"PREFIX a/ sessions:5":     "only per client",
		"CLIENT a* max_ttl_ms:999": "at least 1s",
	} {
		err := Validate(parse(t, "CLIENT taken rate:1", line), CapacityV1)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", line, err, want)
		}
	}
}

func TestCapacity(t *testing.T) {
	for _, c := range []struct {
		capacity Capacity
		scope    Scope
		limit    int
	}{
		{CapacityV1, Client, 1024}, {CapacityV1, Name, 256}, {CapacityV1, Prefix, 256},
		{CapacityV2, Client, 8192}, {CapacityV2, Name, 8192}, {CapacityV2, Prefix, 8192},
	} {
		var list []*placementv1.Quota
		for i := range c.limit + 1 {
			list = append(list, &placementv1.Quota{Scope: c.scope, Pattern: fmt.Sprint(i)})
		}
		if err := Validate(&placementv1.Quotas{Quotas: list[:c.limit]}, c.capacity); err != nil {
			t.Errorf("%+v: %v", c, err)
		}
		want := fmt.Sprintf(`%s quota "%d": there must be at most %[2]d quotas of this scope`,
			ScopeName(c.scope), c.limit)
		if err := Validate(&placementv1.Quotas{Quotas: list}, c.capacity); fmt.Sprint(err) != want {
			t.Errorf("%+v: got %v, want %s", c, err, want)
		}
	}
}
