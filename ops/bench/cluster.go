package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	"github.com/mortise-lock/mortise/shard"
	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

const (
	members      = 3 // of a replicated system
	startTimeout = 3 * time.Minute
)

// A system is a lock service together with one kind of client.
type system struct {
	name    string
	version func(context.Context, options) (string, error)
	// start launches the servers and sets c.endpoints. It must wait for readiness only if dial is nil.
	start func(ctx context.Context, c *cluster, o options) error
	dial  loadgen.Dialer // nil selects Mortise's SDK
	// leads reports whether a server is the leader. Only a peer with several endpoints needs it.
	leads func(ctx context.Context, endpoint string) (bool, error)
}

var systems = []*system{
	mortise, oneShard, mortiseHTTP, directRedis, independent, unbalanced, floor,
	etcd, zooKeeper, redisServer, postgres,
}

// systemIndex returns the position of a system in systems, or -1.
func systemIndex(name string) int {
	return slices.IndexFunc(systems, func(s *system) bool { return s.name == name })
}

// A cluster is the running servers of a system.
type cluster struct {
	dir       string // data and logs; removed by stop
	endpoints []string
	servers   []*server

	// Only for Mortise:
	nodes  []node           // in the order of servers
	admin  []string         // a gRPC endpoint of each Mortise cluster
	redis  string           // the address of the clients' fast backend, which is the last of the servers
	hot    []shard.Selector // the names of a skewed load
	paused bool             // the balancer is paused
}

type server struct {
	cmd    *exec.Cmd
	log    string
	cgroup string // directory; empty without a CPU limit
	exited chan struct{}
}

// startCluster returns once every endpoint grants locks.
func startCluster(ctx context.Context, s *system, o options) (*cluster, error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	dir, err := os.MkdirTemp(o.dataDir, "mortise-bench-")
	if err != nil {
		return nil, err
	}
	c := &cluster{dir: dir}
	if err = s.start(ctx, c, o); err == nil && s.dial != nil {
		err = c.waitReady(ctx, s.dial)
	}
	if err == nil && o.nodes > 0 {
		err = c.limitCPU(o.cpuLimit)
	}
	if err != nil {
		c.stop()
		return nil, fmt.Errorf("starting the servers: %w", err)
	}
	return c, nil
}

// childAttributes keeps Ctrl-C from a child, so that this process can stop its children in order. The child receives
// stop if this process dies first.
func childAttributes(stop syscall.Signal) *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: stop}
}

// launch starts a server. Unless cmd has attributes from childAttributes, it will be stopped with SIGKILL.
func (c *cluster) launch(cmd *exec.Cmd) error {
	out, err := os.Create(filepath.Join(c.dir, fmt.Sprintf("server%d.log", len(c.servers))))
	if err != nil {
		return err
	}
	defer out.Close()
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = out, out, cmp.Or(cmd.SysProcAttr, childAttributes(syscall.SIGKILL))
	if err := cmd.Start(); err != nil {
		return err
	}
	s := &server{cmd: cmd, log: out.Name(), exited: make(chan struct{})}
	c.servers = append(c.servers, s)
	go func() {
		_ = cmd.Wait() // checkRunning reports the status
		close(s.exited)
	}()
	return nil
}

func (c *cluster) stop() {
	for _, s := range c.servers {
		_ = s.cmd.Process.Signal(s.cmd.SysProcAttr.Pdeathsig) // fails only if the server has exited
		<-s.exited
		if s.cgroup == "" {
			continue
		}
		if err := os.Remove(s.cgroup); err != nil {
			log.Print(err)
		}
	}
	if err := os.RemoveAll(c.dir); err != nil {
		log.Print(err)
	}
}

func (c *cluster) checkRunning() error {
	for _, s := range c.servers {
		select {
		case <-s.exited:
			text, _ := os.ReadFile(s.log)
			return fmt.Errorf("%s ended with %v:\n%s", s.cmd.Path, s.cmd.ProcessState, text[max(0, len(text)-2000):])
		default:
		}
	}
	return nil
}

func (c *cluster) waitReady(ctx context.Context, dial loadgen.Dialer) error {
	for _, endpoint := range c.endpoints {
		for err := lockOnce(ctx, dial, endpoint); err != nil; err = lockOnce(ctx, dial, endpoint) {
			if exited := c.checkRunning(); exited != nil || ctx.Err() != nil {
				return cmp.Or(exited, err)
			}
			time.Sleep(200 * time.Millisecond)
		}
	}
	return nil
}

// lockOnce acquires and releases one lock.
func lockOnce(ctx context.Context, dial loadgen.Dialer, endpoint string) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	cfg := loadgen.FleetConfig()
	cfg.Endpoints = []string{endpoint}
	client, err := dial(ctx, cfg, 0)
	if err != nil {
		return err
	}
	defer client.Close(ctx)
	g, err := client.Lock(ctx, "ready")
	if err != nil {
		return err
	}
	return g.Release(ctx)
}

// resourceUsage is a reading of the servers and their children, of which PostgreSQL has one for each connection.
type resourceUsage struct {
	at            time.Time
	servers       int     // without a fast backend, whose usage is charged to the nodes
	cpuSeconds    float64 // since the start, in total
	residentBytes int     // in total, without the children
}

func (c *cluster) usage() (resourceUsage, error) {
	u := resourceUsage{at: time.Now(), servers: cmp.Or(len(c.nodes), len(c.servers))}
	all, err := procfs.AllProcs()
	for _, p := range all {
		stat, err := p.Stat()
		if err != nil {
			continue // the process has exited
		}
		for _, s := range c.servers {
			if pid := s.cmd.Process.Pid; pid == stat.PID || pid == stat.PPID {
				u.cpuSeconds += cpuSeconds(stat)
				if pid == stat.PID {
					u.residentBytes += stat.ResidentMemory()
				}
			}
		}
	}
	return u, cmp.Or(c.checkRunning(), err)
}

// cpuSeconds returns the CPU time of a process and of its children that have exited. It reads the process's CPU clock,
// because /proc truncates to 10 ms, which is more than one of PostgreSQL's many backends may use during a sample.
func cpuSeconds(stat procfs.ProcStat) float64 {
	const ticksPerSecond, schedulerClock = 100, 2
	var t unix.Timespec
	clock := int32(^stat.PID<<3 | schedulerClock) // as computed by clock_getcpuclockid(3)
	_ = unix.ClockGettime(clock, &t)              // fails only if the process has just exited
	return time.Duration(t.Nano()).Seconds() + float64(stat.CUTime+stat.CSTime)/ticksPerSecond
}

// output runs a command to completion. An error includes the command's output.
func output(cmd *exec.Cmd) (string, error) {
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", cmd, err, out)
	}
	return string(out), nil
}

var versionNumber = regexp.MustCompile(`\d+(\.\d+)+`)

// versionFrom returns a function that finds the first version number in the output of a command.
func versionFrom(name string, args ...string) func(context.Context, options) (string, error) {
	return func(ctx context.Context, _ options) (string, error) {
		out, err := output(exec.CommandContext(ctx, name, args...))
		return versionNumber.FindString(out), err
	}
}

// releaseFunc is the grant of a client that does not detect the loss of a lock.
type releaseFunc func(context.Context) error

func (f releaseFunc) Release(ctx context.Context) error { return f(ctx) }
func (f releaseFunc) Err() error                        { return nil }
