//go:build system

package isolation

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/httpjson"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// In the policy of TestStrangerSeesNoTeam, every name that belongs to a tenant contains "covert".
const (
	scraperToken = "mortise_token_of_scraper"
	covertToken  = "mortise_token_of_tenant"
	covertPolicy = `
identities:
  - {name: covert-admin, tokens: [{hash: %q}], grants: [{prefix: "", verbs: [admin]}]}
  - {name: covert-scraper, tokens: [{hash: %q}], grants: [{prefix: "", verbs: [read]}]}
  - {name: covert-tenant, tokens: [{hash: %q}], grants: [{prefix: covert/, verbs: [acquire, read]}]}
`
)

// TestStrangerSeesNoTeam requests every route of a node, a node without a gateway and a standalone gateway. Only a
// caller that may read the whole cluster sees a tenant's names. The others get the totals on which the alerts rely.
func TestStrangerSeesNoTeam(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := &fixture.TenantCluster{Cluster: cluster.New(t)}
	listen := func() string { return "metrics_listen: " + cluster.FreeAddr(t) + "\n" }
	specs := cluster.NodeSpecs(3)
	for i := range specs {
		specs[i].ExtraConfig = listen()
	}
	n3 := c.AddNodes(specs...)[2]
	n3.ConfigFile = e2e.Edit(t, n3.ConfigFile, "grpc: "+n3.GRPC+"\n  http: "+n3.HTTP, "enabled: false")
	n3.HTTP = n3.MetricsListen
	c.Launch(c.Servers...)
	c.Init()
	c.WaitReady(c.Servers[:2]...)
	gateway := c.StartGateway("g1", cluster.FreeAddr(t), listen())
	servers := c.Servers
	document := fmt.Sprintf(covertPolicy,
		policy.HashToken(floodAdmin), policy.HashToken(scraperToken), policy.HashToken(covertToken))
	for _, line := range []string{
		"quota set --yes prefix covert/ --rate 0", "policy apply --yes " + c.Write(t, "policy.yaml", document),
	} {
		env := append(c.ClientEnv(""), "MORTISE_AUTH_TOKEN="+floodAdmin)
		if out, errs, status := cluster.CLI(t, env, strings.Fields(line)...); status != 0 {
			t.Fatalf("%s: %s%s", line, out, errs)
		}
	}
	for _, s := range servers {
		cluster.Eventually(t, 20*time.Second, "the teams at "+s.Name, func() error {
			return wantMatch(getAs(t, scraperToken, s.MetricsListen, "/metrics"), `subject="covert-tenant"`)
		})
	}
	e2e.Lock(t, e2e.OpenWith(t, mortise.Config{
		Endpoints: []string{gateway.GRPC}, Credentials: mortise.BearerToken(covertToken), ClientName: "covert-client",
	}), "covert/lock", time.Minute)

	t.Run("names", func(t *testing.T) {
		for _, s := range servers {
			wantNothingCovert(t, s)
		}
	})
	t.Run("totals", func(t *testing.T) {
		cluster.Eventually(t, 20*time.Second, "the totals", func() error {
			var all string
			for _, s := range servers {
				all += getAs(t, "", s.MetricsListen, "/metrics")
			}
			return wantMatch(all, `(?s)team_holds\{mortise_cluster="\w+",scope="client",subject="\(all\)"\} 1\n`+
				`.*result="granted",scope="client",subject="\(all\)",tier="strict"\} 1\n`)
		})
	})
	// A server that starts alone knows the teams from its disk. A gateway then has no policy yet.
	t.Run("restart", func(t *testing.T) {
		c.Kill(servers...)
		for _, s := range servers[1:] {
			c.Launch(s)
			cluster.Eventually(t, 20*time.Second, "the stored map of "+s.Name, func() error {
				if _, _, err := cluster.Get(s.MetricsListen, "/livez"); err != nil {
					return err
				}
				return wantMatch(getAs(t, "", s.MetricsListen, "/metrics"), "mortise_cluster=")
			})
			wantNothingCovert(t, s)
			c.Kill(s)
		}
	})
}

func wantNothingCovert(t *testing.T, s *cluster.Server) {
	t.Helper()
	paths := []string{"/", "/ui/", "/ui/sign-in"}
	for path := range httpjson.Routes() {
		paths = append(paths, path)
	}
	leak := regexp.MustCompile(`(?m)^.*(covert|scope="prefix"|subject="\(other\)").*`)
	for _, address := range []string{s.MetricsListen, s.HTTP} {
		for _, path := range paths {
			tokens := []string{"", "mortise_token_of_nobody"}
			if address == s.MetricsListen {
				tokens = append(tokens, covertToken)
			}
			for _, token := range tokens {
				if line := leak.FindString(getAs(t, token, address, path)); line != "" {
					t.Errorf("%s of %s shows this to the token %q: %s", path, s.Name, token, line)
				}
			}
		}
	}
}

// getAs returns the body of the response, whatever its status. The token may be empty.
func getAs(t *testing.T, token, address, path string) string {
	r := e2e.Must(http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+address+path, nil))(t)
	r.Close = true
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	response := e2e.Must(http.DefaultClient.Do(r))(t)
	defer response.Body.Close()
	return string(e2e.Must(io.ReadAll(response.Body))(t))
}

func wantMatch(text, pattern string) error {
	if !regexp.MustCompile(pattern).MatchString(text) {
		return fmt.Errorf("no match of %s", pattern)
	}
	return nil
}
