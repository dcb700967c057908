package devcmd

import (
	"context"
	"crypto/tls"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	"github.com/mortise-lock/mortise/ops/internal/demoload"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// startDemo starts the sample traffic. The returned function stops it and waits until its clients have closed.
func (a app) startDemo(ctx context.Context, f *devFlags) (stop func(), err error) {
	var clientTLS *tls.Config
	if f.secure {
		var files mortise.TLSFiles
		files.CA, _ = f.certs().Files("ca")
		files.Cert, files.Key = f.certs().Files("client-" + devClient)
		if clientTLS, err = files.Load(); err != nil {
			return nil, err
		}
	}
	cc, err := rpc.DialGateway(f.grpc, clientTLS)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		cfg := mortise.Config{Endpoints: []string{f.grpc}, TLS: clientTLS}
		if err := demoload.Run(ctx, cfg, lockv1.NewLockServiceClient(cc)); err != nil {
			a.Logf("the sample traffic stopped: %v", err)
		}
	}()
	return func() {
		cancel()
		<-done
		cc.Close()
	}, nil
}
