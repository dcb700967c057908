package server

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/ops/internal/config"
)

func TestSharedSettings(t *testing.T) {
	describe := func(key string, change func(*config.Config)) string {
		c := config.Default()
		c.Auth.Superusers = []string{"admin", "sha256:0123abcd"}
		for i := range 2 * maxSharedValues {
			c.Redis.Primaries = append(c.Redis.Primaries, fmt.Sprintf("redis%02d:6379", i))
		}
		change(&c)
		var text string
		for _, s := range sharedSettings(&c, clusterkey.Fixed(key).Keys(), nil)[1:] {
			text += fmt.Sprintln(s.Name, s.Values)
		}
		return text
	}
	base := describe("secret", func(*config.Config) {})
	if strings.Contains(base, "admin") || strings.Contains(base, "0123abcd") {
		t.Errorf("the superusers are visible:\n%s", base)
	}
	if describe("other", func(*config.Config) {}) == base {
		t.Error("the digest of the superusers does not depend on the cluster key")
	}
	for name, c := range map[string]struct {
		change  func(*config.Config)
		differs bool
	}{
		"order":        {func(c *config.Config) { slices.Reverse(c.Redis.Primaries) }, false},
		"repetition":   {func(c *config.Config) { c.Auth.Superusers = append(c.Auth.Superusers, "admin") }, false},
		"timeout":      {func(c *config.Config) { c.Redis.TimeoutMS++ }, false},
		"last primary": {func(c *config.Config) { c.Redis.Primaries[2*maxSharedValues-1] = "z:1" }, true},
		"database":     {func(c *config.Config) { c.Redis.DB = 1 }, true},
		"sentinels":    {func(c *config.Config) { c.Redis.Sentinels = []string{"s:1"} }, true},
		"superuser":    {func(c *config.Config) { c.Auth.Superusers[0] = "root" }, true},
		"issuer token": {func(c *config.Config) { c.Auth.IssuerTokenFile = "token" }, true},
	} {
		if got := describe("secret", c.change); (got != base) != c.differs {
			t.Errorf("%s: got\n%sand before\n%s", name, got, base)
		}
	}
	if got := describe("secret", func(c *config.Config) { c.Gateway.Enabled = false }); got != "" {
		t.Errorf("a node without a gateway reports %s", got)
	}
}
