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

// A port conflict is reported with the name of the setting.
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
		t.Fatalf("with all ports free: %v", err)
	}
	wantConflict := func(setting, address string) {
		t.Helper()
		err := awaitPorts(l, time.Now())
		var port *PortError
		if !errors.As(err, &port) || port.Setting != setting || port.Address != address ||
			err.Error() != setting+": "+address+
				" is in use by another process; stop that process or choose another port" {
			t.Errorf("%s in use: got %v", setting, err)
		}
	}
	for i, s := range settings {
		lis, err := net.Listen("tcp", at[i])
		if err != nil {
			t.Fatal(err)
		}
		wantConflict(s, at[i])
		lis.Close()
	}
	u, err := net.ListenPacket("udp", at[1])
	if err != nil {
		t.Fatal(err)
	}
	defer u.Close()
	wantConflict("gossip.listen", at[1])
}

// The error for a non-local address mentions the address only once.
func TestForeignAddress(t *testing.T) {
	l := &config.Loaded{Config: config.Config{Mode: config.ModeGateway, MetricsListen: "192.0.2.1:7420"}}
	err := awaitPorts(l, time.Now().Add(time.Hour))
	if err == nil || !strings.HasPrefix(err.Error(), "metrics_listen: cannot listen on 192.0.2.1:7420: ") ||
		strings.Count(err.Error(), "192.0.2.1") > 1 {
		t.Errorf("got %v", err)
	}
}

// The error for a locked data directory names the setting and omits the file lock's errno.
func TestDirectoryInUse(t *testing.T) {
	dir := t.TempDir()
	c := func() host.Config { // fresh ports and registry for each node
		return host.Config{Name: "n1", Region: "eu", DataDir: dir, Listen: "127.0.0.1:0",
			Gossip:   host.GossipConfig{Listen: "127.0.0.1:0"},
			Registry: prometheus.NewRegistry(), Logger: slog.New(slog.DiscardHandler), OnFatal: func(error) {}}
	}
	first, err := openNode(c(), time.Now())
	if err != nil {
		t.Fatal(err)
	}
	defer first.Kill()
	_, err = openNode(c(), time.Now())
	if !errors.Is(err, disk.ErrInUse) ||
		err.Error() != "data_dir "+dir+": "+disk.ErrInUse.Error()+
			"; stop that process or give each node its own directory" {
		t.Errorf("got %v", err)
	}
}
