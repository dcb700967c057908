package gossip

import (
	"log"
	"net"

	"github.com/hashicorp/memberlist"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
)

// limitedTransport passes incoming TCP connections through a limiter. Memberlist accepts any number of them, and reads
// up to 20 MiB from each before it checks the key.
type limitedTransport struct {
	*memberlist.NetTransport
	admitted chan net.Conn
	closed   chan struct{}
}

// listenLimited opens the sockets of mc, and makes it use them.
func listenLimited(mc *memberlist.Config, limiter *connlimit.Limiter) error {
	sockets, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{
		BindAddrs: []string{mc.BindAddr}, BindPort: mc.BindPort, Logger: log.New(mc.LogOutput, "", 0),
	})
	if err != nil {
		return err
	}
	if mc.BindPort == 0 {
		mc.BindPort, mc.AdvertisePort = sockets.GetAutoBindPort(), sockets.GetAutoBindPort()
	}
	t := limitedTransport{sockets, make(chan net.Conn), make(chan struct{})}
	mc.Transport = t
	go t.admit(limiter)
	return nil
}

func (t limitedTransport) admit(limiter *connlimit.Limiter) {
	for {
		select {
		case <-t.closed:
			return
		case c := <-t.NetTransport.StreamCh():
			if c = limiter.Admit(c); c == nil {
				continue
			}
			select {
			case t.admitted <- c:
			case <-t.closed:
				_ = c.Close()
			}
		}
	}
}

func (t limitedTransport) StreamCh() <-chan net.Conn { return t.admitted }

func (t limitedTransport) Shutdown() error {
	defer close(t.closed)
	return t.NetTransport.Shutdown()
}
