package connlimit

import (
	"cmp"
	"log/slog"
	"maps"
	"math"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/prometheus/client_golang/prometheus"
)

const (
	// DefaultBufferBytes is the default of Config.BufferBytes.
	DefaultBufferBytes = 128 << 20
	// freeBytes is what each connection may buffer without a charge. The limit on connections bounds the sum.
	freeBytes = 32 << 10
	// handshakeTime is about the CPU time of a TLS handshake. A connection in its handshake is evicted last, for as
	// long as the handshakes of all unidentified connections together can take. Otherwise, when all clients reconnect
	// at once, they would evict each other before any handshake finishes.
	handshakeTime = time.Millisecond
	// connBytes is the memory of a connection, including freeBytes.
	connBytes = 96 << 10
	// minConns is the number of connections that an account may have whatever Config.FreeMemory returns.
	minConns = 64
)

// Config configures a Limiter.
type Config struct {
	// Name is the value of the label "listener" in logs and metrics.
	Name string
	// MaxConns bounds the open connections. Zero means no bound.
	MaxConns int
	// BufferBytes bounds the requests and responses of identified connections, in bytes. Unidentified connections have
	// a separate budget of BufferBytes/4, and their number is at most BufferBytes divided by 32 KiB. Zero selects
	// DefaultBufferBytes.
	BufferBytes int64
	// FreeMemory, if set, returns the bytes that the process can still use, which may be negative. An account, or all
	// unidentified connections together, can then grow only within its share of those bytes. The function must not
	// block.
	FreeMemory func() int64
	// Gate divides the CPU time. Nil gives the listener a Gate of its own.
	Gate *Gate
	// Logger and Registry are optional.
	Logger   *slog.Logger
	Registry prometheus.Registerer
}

// Limiter limits one listener. Its server must be set up with ConfigureHTTP, ClientOptions or PeerOption; without them
// all connections stay unidentified, and are charged for all that they send. Safe for concurrent use.
type Limiter struct {
	cfg Config

	mu                       sync.Mutex
	unidentified, identified class
}

// class has the resources of the identified or of the unidentified connections.
type class struct{ slots, bytes resource }

// resource is a share.Pool that knows which connections use it.
type resource struct {
	share.Pool[string]
	name  string
	users map[string]map[*conn]int64 // by account
	// order ranks the connections of the largest accounts. The connection that sorts first is closed.
	order  func(a, b *conn) int
	closed prometheus.Counter
	log    *slog.Logger // sampled separately, so that one resource's lines cannot displace another's
}

// set changes a connection's use, and returns the increase.
func (r *resource) set(c *conn, amount int64) int64 {
	users := r.users[c.account]
	growth := amount - users[c]
	r.Charge(c.account, growth)
	if amount == 0 {
		delete(users, c)
		if len(users) == 0 {
			delete(r.users, c.account)
		}
	} else if users == nil {
		r.users[c.account] = map[*conn]int64{c: amount}
	} else {
		users[c] = amount
	}
	return growth
}

// victim returns the connection to close. The resource must be in use.
func (r *resource) victim() (victim *conn) {
	_, most := r.Largest()
	for account, users := range r.users {
		if r.UsedBy(account) < most {
			continue
		}
		for c := range users {
			if victim == nil || r.order(c, victim) < 0 {
				victim = c
			}
		}
	}
	return victim
}

// New returns a Limiter. It panics if the registry already has a Limiter with the same name.
func New(cfg Config) *Limiter {
	cfg.BufferBytes = cmp.Or(cfg.BufferBytes, DefaultBufferBytes)
	cfg.MaxConns = cmp.Or(cfg.MaxConns, math.MaxInt32)
	cfg.Gate = cmp.Or(cfg.Gate, new(Gate))
	l := &Limiter{cfg: cfg}
	l.define(&l.unidentified.slots, "unidentified_connections", 0, l.byProgress)
	l.define(&l.unidentified.bytes, "unidentified_bytes", cfg.BufferBytes/4, byCharge)
	// Identified connections cannot take the last slots, so that a new client can still connect, and identify itself as
	// an account that has few connections.
	l.define(&l.identified.slots, "connections", int64(max(cfg.MaxConns-cfg.MaxConns/16-1, 1)), byIdleTime)
	l.define(&l.identified.bytes, "bytes", cfg.BufferBytes, byCharge)
	l.resizeUnidentified()
	return l
}

func (l *Limiter) define(r *resource, name string, capacity int64, order func(a, b *conn) int) {
	labels := prometheus.Labels{"listener": l.cfg.Name, "resource": name}
	r.name, r.Capacity, r.order, r.users = name, capacity, order, map[string]map[*conn]int64{}
	r.log = SampleLog(cmp.Or(l.cfg.Logger, slog.New(slog.DiscardHandler)))
	r.closed = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "mortise_listener_evictions_total", ConstLabels: labels,
		Help: "Connections closed because their account had more than its share of a resource.",
	})
	if l.cfg.Registry != nil {
		l.cfg.Registry.MustRegister(r.closed)
	}
}

// SampleResources samples the listener's pools; see [share.Pool.Sample]. The names of the pools start with the
// listener's name.
func (l *Limiter) SampleResources() (samples []share.Sample) {
	l.mu.Lock()
	defer l.mu.Unlock()
	u, i := &l.unidentified, &l.identified
	for _, r := range []*resource{&u.slots, &u.bytes, &i.slots, &i.bytes} {
		samples = append(samples, r.Sample(l.cfg.Name+"_"+r.name, func(account string) string { return account }))
	}
	return samples
}

func (l *Limiter) resizeUnidentified() {
	l.unidentified.slots.Capacity = min(int64(l.cfg.MaxConns)-l.identified.slots.Used(), l.cfg.BufferBytes/freeBytes)
}

func byCharge(a, b *conn) int { return cmp.Compare(b.charged, a.charged) }

// byIdleTime puts the connection that has been idle longest first. Busy connections come last, with the newest of them
// first.
func byIdleTime(a, b *conn) int {
	x, y := a.idleSince.Load(), b.idleSince.Load()
	return cmp.Or(falseFirst(x == busy, y == busy), cmp.Compare(x, y), cmp.Compare(b.accepted, a.accepted))
}

// byProgress puts the oldest connection first, except that a connection in a recent handshake comes after all other
// connections, even after the connection that was just accepted.
func (l *Limiter) byProgress(a, b *conn) int {
	recent := now() - l.unidentified.slots.Capacity*int64(handshakeTime)
	protected := func(c *conn) bool { return c.accepted > recent && c.stage.Load() == handshaking }
	return cmp.Or(falseFirst(protected(a), protected(b)), cmp.Compare(a.accepted, b.accepted))
}

func falseFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}

var started = time.Now()

// now returns monotonic nanoseconds.
func now() int64 { return int64(time.Since(started)) }

// update runs change, which may alter c's class, account and charge, and closes connections until c's account is within
// its share.
func (l *Limiter) update(c *conn, change func()) {
	var victims []*conn
	l.mu.Lock()
	if !c.released.Load() {
		change()
		victims = append(l.charge(c, &c.class.slots, 1), l.charge(c, &c.class.bytes, c.charged)...)
	}
	l.mu.Unlock()
	for _, v := range victims {
		_ = v.Conn.Close() // waits for blocked reads and writes, so the lock is not held
	}
}

// charge sets c's use of a resource, and returns the connections that it released to make room.
func (l *Limiter) charge(c *conn, r *resource, amount int64) (victims []*conn) {
	if c.released.Load() {
		return nil
	}
	growth := r.set(c, amount)
	for growth > 0 && !c.released.Load() &&
		!share.Admits(r.UsedBy(c.account)-growth, growth, r.Capacity-r.Used()+growth) {
		victims = append(victims, l.evict(r, r.victim()))
	}
	if growth > 0 && r == &c.class.slots && !c.released.Load() {
		if v := l.excessForMemory(c); v != nil {
			victims = append(victims, l.evict(r, v))
		}
	}
	return victims
}

// excessForMemory returns the connection that the new connection c must replace for lack of memory, or nil. An
// identified connection replaces only a connection of its own account, so a shortage cannot start a chain of
// reconnects.
func (l *Limiter) excessForMemory(c *conn) *conn {
	r := &c.class.slots
	own := r.UsedBy(c.account)
	if c.class == &l.unidentified { // addresses are too cheap to count separately
		own = r.Used()
	}
	switch {
	case l.cfg.FreeMemory == nil || own <= minConns || share.Admits(own*connBytes, 0, l.cfg.FreeMemory()):
		return nil
	case c.class == &l.unidentified:
		return r.victim()
	}
	return slices.MinFunc(slices.Collect(maps.Keys(r.users[c.account])), r.order)
}

// evict releases a connection, which the caller must close, and returns it.
func (l *Limiter) evict(r *resource, v *conn) *conn {
	r.closed.Inc()
	r.Deny(v.account)
	r.log.Warn("closing a connection of the account that uses most of a full resource",
		"listener", l.cfg.Name, "resource", r.name, "account", v.account, "remote", v.RemoteAddr(),
		"used", r.UsedBy(v.account), "capacity", r.Capacity)
	v.release()
	return v
}

// Admit starts to account for an accepted connection, and returns the connection to use in its place. If there is no
// room, it closes the connection and returns nil.
func (l *Limiter) Admit(accepted net.Conn) net.Conn {
	address := addressOf(accepted)
	c := &conn{
		Conn: accepted, limiter: l, accepted: now(), address: address, class: &l.unidentified, account: address,
		weight: headerWeight, gone: make(chan struct{}),
	}
	l.update(c, l.resizeUnidentified)
	if c.released.Load() {
		return nil
	}
	return c
}

// addressOf returns the account of an unidentified connection. An IPv6 host can use all addresses of a /64.
func addressOf(c net.Conn) string {
	tcp, ok := c.RemoteAddr().(*net.TCPAddr)
	if !ok {
		return "local"
	}
	addr := tcp.AddrPort().Addr().Unmap()
	if addr.Is6() {
		prefix, _ := addr.Prefix(64) // the length is valid
		return prefix.String()
	}
	return addr.String()
}

// Listen opens the TCP listener at address (host:port). Errors are those of net.Listen.
func (l *Limiter) Listen(address string) (net.Listener, error) {
	lis, err := net.Listen("tcp", address)
	if err != nil {
		return nil, err
	}
	return &listener{Listener: lis, limiter: l}, nil
}

type listener struct {
	net.Listener
	limiter  *Limiter
	accepted atomic.Uint64
}

func (l *listener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if gate := l.limiter.cfg.Gate; l.accepted.Add(1)%acceptsPerTurn == 0 {
			gate.await(&gate.newcomers, l.limiter.cfg.Name, acceptsPerTurn*unitWork, nil)
		}
		if c = l.limiter.Admit(c); c != nil {
			return c, nil
		}
	}
}
