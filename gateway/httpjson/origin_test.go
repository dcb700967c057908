package httpjson

import (
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// A browser can send a cross-origin POST without a preflight request. It must be rejected, while same-origin
// and non-browser requests are accepted.
func TestCrossOriginIsRejected(t *testing.T) {
	h := New(Config{Service: &fake{acquire: &lockv1.AcquireResponse{}}})
	for _, c := range []struct {
		header, value string
		rejected      bool
	}{
		{"", "", false},
		{"Origin", "http://example.com", false}, // same origin
		{"Origin", "http://evil.test", true},
		{"Sec-Fetch-Site", "cross-site", true},
		{"Sec-Fetch-Site", "same-origin", false},
	} {
		r := httptest.NewRequest(http.MethodPost, "http://example.com/v1/LockService/Acquire",
			strings.NewReader(`{"session_id":"s","name":"x"}`))
		if c.header != "" {
			r.Header.Set(c.header, c.value)
		}
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		if got := w.Code == http.StatusForbidden; got != c.rejected {
			t.Errorf("%s %s: status %d %s", c.header, c.value, w.Code, w.Body)
		}
	}
}

func TestCheckHost(t *testing.T) {
	for _, c := range []struct {
		listener, url    string
		origin, rejected bool
	}{
		{"127.0.0.1", "http://evil.test:7421/", true, true},
		{"127.0.0.1", "http://evil.test/metrics", false, true},
		{"::1", "http://localhost.evil.test/", false, true},
		{"127.0.0.1", "http://127.0.0.1.evil.test/", false, true},
		{"127.0.0.1", "http://evil.test/readyz", false, false},
		{"127.0.0.1", "http://localhost:9/", true, false},
		{"::1", "http://[::1]:7421/", true, false},
		{"127.0.0.1", "http://Locks.Example./", true, false},
		{"0.0.0.0", "http://evil.test/", true, true},
		{"0.0.0.0", "http://mortise.svc/", false, false},
		{"0.0.0.0", "http://evil.test/ui/locks", false, true},
		{"0.0.0.0", "http://evil.test/%75i/locks", false, true},
		{"0.0.0.0", "http://locks.example/ui/locks", false, false},
		{"0.0.0.0", "https://mortise.svc/ui/locks", false, false},
	} {
		r, w := httptest.NewRequest(http.MethodPost, c.url, nil), httptest.NewRecorder()
		if c.origin {
			r.Header.Set("Origin", "http://"+r.Host)
		}
		listener := &net.TCPAddr{IP: net.ParseIP(c.listener)}
		CheckHost(http.NotFoundHandler(), listener, []string{"locks.example:443"}).ServeHTTP(w, r)
		if (w.Code == http.StatusForbidden) != c.rejected {
			t.Errorf("%+v: status %d", c, w.Code)
		}
	}
}
