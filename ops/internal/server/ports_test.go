package server

import (
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/node/host"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/loopback"
	"github.com/prometheus/client_golang/prometheus"
)

// TestPortInUse: a port that is taken is told with the setting that names it, in
// one sentence.
func TestPortInUse(t *testing.T) {
	at, err := loopback.Addrs(6)
	if err != nil {
		t.Fatal(err)
	}
	settings := []string{"listen", "gossip.listen", "gateway.grpc", "gateway.http", "metrics_listen", "pprof_listen"}
	set := []string{"name=n1", "data_dir=" + t.TempDir(), "cluster_key=" + strings.Repeat("ab", 32)}
	for i, s := range settings {
		set = append(set, s+"="+at[i])
	}
	l, err := config.Load(config.Sources{Set: set})
	if err != nil {
		t.Fatal(err)
	}
	if err := awaitPorts(l, time.Now()); err != nil {
		t.Fatalf("all are free: %v", err)
	}
	told := func(setting, address string) {
		t.Helper()
		err := awaitPorts(l, time.Now())
		var port *PortError
		if !errors.As(err, &port) || port.Setting != setting || port.Address != address ||
			err.Error() != setting+": "+address+" is in use by another process; stop that one, if it is this very server, or set another port" {
			t.Errorf("%s is taken, and it said: %v", setting, err)
		}
	}
	for i, s := range settings {
		lis, err := net.Listen("tcp", at[i])
		if err != nil {
			t.Fatal(err)
		}
		told(s, at[i])
		lis.Close()
	}
	u, err := net.ListenPacket("udp", at[1])
	if err != nil {
		t.Fatal(err)
	}
	defer u.Close()
	told("gossip.listen", at[1])
}

// TestForeignAddress: one that is not this host's is told so, without the
// address twice.
func TestForeignAddress(t *testing.T) {
	l := &config.Loaded{Config: config.Config{Mode: config.ModeGateway, MetricsListen: "192.0.2.1:7420"}}
	err := awaitPorts(l, time.Now().Add(time.Hour))
	if err == nil || !strings.HasPrefix(err.Error(), "metrics_listen: can't listen on 192.0.2.1:7420: ") || strings.Count(err.Error(), "192.0.2.1") > 1 {
		t.Errorf("it said: %v", err)
	}
}

// TestDirectoryInUse: the error is about the setting, and without what the
// system says of its file locks.
func TestDirectoryInUse(t *testing.T) {
	dir := t.TempDir()
	c := func() host.Config { // ports of its own each time
		return host.Config{Name: "n1", Region: "eu", DataDir: dir, Listen: "127.0.0.1:0", Gossip: host.GossipConfig{Listen: "127.0.0.1:0"},
			Registry: prometheus.NewRegistry(), Logger: slog.New(slog.DiscardHandler), OnFatal: func(error) {}}
	}
	first, err := openNode(c(), time.Now())
	if err != nil {
		t.Fatal(err)
	}
	defer first.Kill()
	_, err = openNode(c(), time.Now())
	if !errors.Is(err, disk.ErrInUse) ||
		err.Error() != "data_dir "+dir+": data directory is in use by another process; stop that one, or give each node a directory of its own" {
		t.Errorf("it said: %v", err)
	}
}
