package httpjson

import (
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// CheckHost wraps a handler to protect it against DNS rebinding. A web page whose own name resolves to the
// listener's address passes every same-origin check, and can be recognized only by the Host header.
//
// IP literals, localhost and the allowed names (host or host:port; the port is ignored) are accepted. On a
// loopback listener, other names get status 403. On other listeners they do so only if the request has an
// Origin header, because non-browser clients use service names that the gateway cannot know. A page's GET
// requests have no such header, so the console is also checked unless TLS has authenticated the name. Health probes are
// exempt.
func CheckHost(next http.Handler, listener net.Addr, allowed []string) http.Handler {
	tcp, ok := listener.(*net.TCPAddr)
	loopback := ok && tcp.IP.IsLoopback()
	known := map[string]bool{"localhost": true, "": true} // HTTP/1.0 clients may omit the header; browsers never do
	for _, name := range allowed {
		known[hostName(name)] = true
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		probe := r.URL.Path == "/livez" || r.URL.Path == "/readyz"
		console := r.TLS == nil && strings.HasPrefix(r.URL.Path, consolePrefix)
		if !probe && (loopback || console || r.Header.Get("Origin") != "") {
			host := hostName(r.Host)
			if _, err := netip.ParseAddr(host); err != nil && !known[host] {
				writeError(w, status.Errorf(codes.PermissionDenied,
					"the Host header must be an IP address, localhost or a name in the setting http_hosts; %q is not",
					host))
				return
			}
		}
		next.ServeHTTP(w, r)
	})
}

func hostName(hostPort string) string {
	return strings.ToLower(strings.TrimSuffix((&url.URL{Host: hostPort}).Hostname(), "."))
}
