package api

import (
	"net/http"
	"testing"
)

// Only a header that has no token at all counts as missing. Any other must reach authentication, and fail there.
func TestHTTPCallerAuthorization(t *testing.T) {
	for _, c := range []struct {
		header []string
		want   string
	}{
		{[]string{"Bearer"}, ""},
		{[]string{"Bearer "}, ""},
		{[]string{"Bearer x"}, "Bearer x"},
		{[]string{"Basic"}, "Basic"},
		{[]string{"Bearer", "Bearer x"}, "Bearer,Bearer x"},
	} {
		r := &http.Request{Header: http.Header{"Authorization": c.header}}
		if got := HTTPCaller(r).Credential.Authorization; got != c.want {
			t.Errorf("%q: got %q, want %q", c.header, got, c.want)
		}
	}
}
