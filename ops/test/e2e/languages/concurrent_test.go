//go:build system

package languages

import (
	"net"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// TestConcurrentLocks takes two locks at once in one process, while the first of two gateways is frozen. If each
// timeout advanced a shared choice of the gateway, the two timeouts would lead back to the first. PHP has no threads.
func TestConcurrentLocks(t *testing.T) {
	frozen := e2e.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer frozen.Close()
	t.Setenv("MORTISE_HTTP_ENDPOINTS", "http://"+frozen.Addr().String()+",http://"+e2e.Shared.Use(t).HTTP)
	for _, c := range []struct{ language, mainBegins, main string }{
		{
			"csharp", "await WithLock(",
			`await Task.WhenAll(new[] { "a", "b" }.Select(name => WithLock(name, (_, _) => Task.CompletedTask)));`,
		},
		{"ruby", "$stdout.sync", `%w[a b].map { |name| Thread.new { with_lock(name) {} } }.each(&:join)`},
	} {
		t.Run(c.language, func(t *testing.T) {
			functions, _, found := strings.Cut(source(t, c.language), c.mainBegins)
			if !found {
				t.Fatalf("update the test: the program must contain %q", c.mainBegins)
			}
			run(t, t.TempDir(), build(t, c.language, functions+c.main).argv...)
		})
	}
}
