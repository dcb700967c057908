package server

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"net/http/pprof"
	"time"

	"github.com/mortise-lock/mortise/gateway"
	"github.com/mortise-lock/mortise/gateway/httpjson"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/host"
)

// serveHTTP serves h at the address of the named setting. An empty address disables the listener, and a nil config
// means plaintext.
func (s *Server) serveHTTP(
	setting, address string, config *tls.Config, conns *connlimit.Limiter, hosts []string, h http.Handler,
) error {
	if address == "" {
		return nil
	}
	lis, err := conns.Listen(address)
	if err != nil {
		return &PortError{setting, address, err}
	}
	if config != nil {
		lis = tls.NewListener(lis, config)
	}
	srv := &http.Server{
		Handler:        httpjson.CheckHost(h, lis.Addr(), hosts),
		ReadTimeout:    10 * time.Second,
		WriteTimeout:   10 * time.Second, // pprof adds the duration of a profile
		IdleTimeout:    2 * time.Minute,
		ErrorLog:       httpjson.ErrorLog(s.log),
		MaxHeaderBytes: 64 << 10,
	}
	connlimit.ConfigureHTTP(srv)
	s.http = append(s.http, srv)
	s.serve(func() error {
		if err := srv.Serve(lis); !errors.Is(err, http.ErrServerClosed) {
			return err
		}
		return nil
	})
	return nil
}

func (s *Server) closeHTTP() (err error) {
	for _, srv := range s.http {
		err = errors.Join(err, srv.Close())
	}
	return err
}

// nodeMetrics returns the handler of /metrics for a node without a gateway, and subscribes it to the node's policy.
func nodeMetrics(g gateway.Config, h *host.Config) (http.Handler, error) {
	g.Logger = h.Logger
	handler, setPolicy, err := gateway.NodeMetrics(g)
	if err != nil {
		return nil, fmt.Errorf("auth.superusers: %w", err)
	}
	next := h.OnPolicy
	h.OnPolicy = func(policy *placementv1.Policy) {
		setPolicy(policy)
		next(policy)
	}
	return handler, nil
}

// probeHandler serves /metrics, /livez and /readyz.
func (s *Server) probeHandler(metrics http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", metrics)
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if cause := s.unready(); cause != "" {
			w.WriteHeader(http.StatusServiceUnavailable)
			fmt.Fprintln(w, "not ready: "+cause)
			return
		}
		fmt.Fprintln(w, "ok")
	})
	return mux
}

// pprofHandler serves runtime profiles. It omits pprof.Cmdline because the arguments may include the cluster key.
func pprofHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /debug/pprof/", pprof.Index)
	mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	return mux
}
