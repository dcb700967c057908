package console

import (
	"context"
	"log/slog"
	"maps"
	"net/http"
	"slices"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
)

// Prefix is the path under which the console is served.
const Prefix = "/ui/"

const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; " +
	"connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

// maxFormBytes bounds the body of a POST request.
const maxFormBytes = 32 << 10

// maxTenantGraphs bounds the wait-for graphs that tenants have in memory at once. Each takes up to about 20 MB.
const maxTenantGraphs = 4

// Config configures the console. All fields are required.
type Config struct {
	Service api.Service
	// Identify authenticates a caller, or returns a gRPC status error.
	Identify func(context.Context, api.Caller) (*policy.Identity, error)
	// Unready returns the reason why the gateway cannot serve all locks, or "". Tenants do not see the text.
	Unready func() string
	// ReachesLeader reports whether the gateway reaches the leader of any lock shard.
	ReachesLeader func() bool
	// ClusterName returns the cluster's name, or "" while it is unknown. It is shown even before the sign-in.
	ClusterName func() string
	// ClusterKeys encrypt the sign-in cookie, so that it works at every gateway.
	ClusterKeys *clusterkey.Ring
	Logger      *slog.Logger
}

// pages has the routes that need an identity. Each handler makes its calls and then renders a template or redirects.
var pages = map[string]func(*visit){
	"GET /ui/{$}":      (*visit).overview,
	"GET /ui/locks":    (*visit).locks,
	"GET /ui/lock":     (*visit).lock,
	"GET /ui/release":  (*visit).confirmRelease,
	"POST /ui/release": (*visit).release,
	"GET /ui/load":     (*visit).load,
	"GET /ui/topology": (*visit).topology,
	"GET /ui/node":     (*visit).node,
	"GET /ui/policy":   (*visit).policy,
	"GET /ui/links":    (*visit).links,
	"GET /ui/shards":   (*visit).shards,
	"GET /ui/plan":     (*visit).plan,
	"GET /ui/sessions": (*visit).sessions,
	"GET /ui/losses":   (*visit).losses,
}

// public has the routes that need no identity. They make no calls.
var public = map[string]func(*visit){
	"GET /ui/static/":   (*visit).asset,
	"GET /ui/docs/":     (*visit).document,
	"GET /ui/sign-in":   (*visit).signInForm,
	"POST /ui/sign-in":  (*visit).signIn,
	"POST /ui/sign-out": (*visit).signOut,
}

// Routes returns the http.ServeMux pattern of every route, sorted.
func Routes() []string {
	return slices.Sorted(slices.Values(slices.AppendSeq(slices.Collect(maps.Keys(pages)), maps.Keys(public))))
}

// New returns the handler for the paths under Prefix. It is safe for concurrent use.
func New(cfg Config) http.Handler {
	mux, tenantGraphs := http.NewServeMux(), make(chan struct{}, maxTenantGraphs)
	for pattern, serve := range public {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) { serve(&visit{cfg: &cfg, w: w, r: r}) })
	}
	for pattern, serve := range pages {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if embedded(r) {
				http.Error(w, "another site may only link to the console, and not to its plan", http.StatusForbidden)
			} else if v := (&visit{cfg: &cfg, w: w, r: r, tenantGraphs: tenantGraphs}); v.authenticate() {
				defer v.limitTime()()
				v.startStatus()
				serve(v)
			}
		})
	}
	// SameSite cookies alone would not do (U4): a browser presents its client certificate to any site's request.
	protected := http.MaxBytesHandler(http.NewCrossOriginProtection().Handler(mux), maxFormBytes)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy", contentSecurityPolicy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "same-origin")
		h.Set("Cache-Control", "no-store")
		protected.ServeHTTP(w, r)
	})
}

// embedded reports whether a page of another origin made the request, other than by a link. Such a page cannot read the
// response, but could time searches with the viewer's client certificate. Even a link to the plan would evict a plan.
func embedded(r *http.Request) bool {
	site := r.Header.Get("Sec-Fetch-Site")
	isLink := r.Header.Get("Sec-Fetch-Dest") == "document" && r.URL.Path != Prefix+"plan"
	return (site == "cross-site" || site == "same-site") && !isLink
}
