package main

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
)

// provider simulates a payment API. It makes one payment per idempotency key. Every third payment succeeds without a
// response, so that the caller times out.
type provider struct {
	mu       sync.Mutex
	byKey    map[string]string // payment IDs
	payments []string          // "ID INVOICE CENTS\n"
}

func newProvider() http.Handler {
	p := &provider{byKey: map[string]string{}}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /payments", p.create)
	mux.HandleFunc("GET /payments", p.list)
	return mux
}

func (p *provider) create(w http.ResponseWriter, r *http.Request) {
	key, invoice, cents := r.Header.Get("Idempotency-Key"), r.FormValue("invoice"), r.FormValue("cents")
	p.mu.Lock()
	id, repeated := p.byKey[key]
	if key == "" || !repeated {
		id = fmt.Sprint("PAY-", len(p.payments)+1)
		p.byKey[key], p.payments = id, append(p.payments, fmt.Sprintln(id, invoice, cents))
	}
	hang := !repeated && len(p.payments)%3 == 0
	p.mu.Unlock()
	if hang {
		<-r.Context().Done()
		return
	}
	fmt.Fprint(w, id)
}

func (p *provider) list(w http.ResponseWriter, _ *http.Request) {
	p.mu.Lock()
	text := strings.Join(p.payments, "")
	p.mu.Unlock()
	fmt.Fprint(w, text)
}
