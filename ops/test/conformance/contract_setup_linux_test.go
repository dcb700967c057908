//go:build system

package conformance

import (
	"path/filepath"
	"strings"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// failsWithRemedy requires that a client with wrong settings reports an outage, and says how to correct them.
func (t *trial) failsWithRemedy(settings request, remedy string) {
	t.test.Log("endpoint:", settings.Endpoint)
	c := t.open(settings)
	defer c.do(opClose)
	lock, connect := c.start(request{Op: opLock, Timeout: slack}), c.start(request{Op: opConnect, Timeout: slack})
	lock.returns(errUnavailable).saying(remedy)
	connect.returns(errUnavailable).within(slack).saying(remedy)
}

// tlsEndpoint is like endpoint, for a client with a CA file.
func (t *trial) tlsEndpoint(addr string) string {
	return strings.Replace(t.endpoint(addr), "http:", "https:", 1)
}

func noServer(t *trial) {
	t.failsWithRemedy(request{Endpoint: t.endpoint(t.newIP().String() + fixedPort)},
		`check the endpoints \(MORTISE_(HTTP_)?ENDPOINTS\), or start a local cluster with "mortise dev"`)
}

func wrongPort(t *trial) {
	other := language{grpc: !t.driver.sdk.grpc}
	t.failsWithRemedy(request{Endpoint: t.endpoint(other.addresses(t.node)[0])},
		`check that the endpoint is a gateway's \w+ port \(742\d by default\)`)
}

func wrongNotation(t *trial) {
	endpoint := t.gateway()
	if t.driver.sdk.grpc {
		endpoint = "http://" + endpoint
	}
	t.send(request{Op: opOpen, Endpoint: endpoint, TTL: expiringTTL}).returns(errInvalid).
		saying(`such as (http://)?127.0.0.1:742\d`)
}

func missingCAFile(t *trial) {
	file := filepath.Join(t.test.TempDir(), "missing.crt")
	t.send(request{Op: opOpen, Endpoint: t.tlsEndpoint(t.gateway()), CAFile: file, TTL: expiringTTL}).
		returns(errInvalid).saying("missing.crt")
}

func tlsMistakes(t *trial) {
	secure := cluster.StartSecure(t.test, cluster.NodeSpec{Name: "n1"})
	addr := t.driver.sdk.addresses(secure.Servers[0])[0]
	t.failsWithRemedy(request{Endpoint: t.tlsEndpoint(t.gateway()), CAFile: secure.CAFile()},
		"the endpoint does not use TLS; .*omit the TLS settings")
	t.failsWithRemedy(request{Endpoint: t.endpoint(addr)},
		`if the endpoint uses TLS, .*set the CA file \(MORTISE_CA_FILE\)`)
	t.failsWithRemedy(request{Endpoint: t.tlsEndpoint(addr), CAFile: cluster.NewSecure(t.test).CAFile()},
		`set the CA file \(MORTISE_CA_FILE\) to the CA that issued the gateway's certificate`)

	host, ip := t.publishHost("alias.example.com")
	newProxy(t.test, []string{addr}).listen(t.test, ip+fixedPort)
	t.failsWithRemedy(request{Endpoint: t.tlsEndpoint(host + fixedPort), CAFile: secure.CAFile()},
		"use a host name of the gateway's certificate in the endpoint")
}

func connectsAhead(t *trial) {
	c, end := refusedConnections(t)
	connect := c.do(opConnect)
	connect.keepsWaiting(requestTimeout + settleTime)
	end()
	connect.succeeds()

	c = t.open(request{})
	c.do(opConnect).succeeds()
	t.require(c.link.dials.Load() > 0, "the client has not connected")
	c.setLink(condition{connectDelay: (2 * slack).duration()}) // only the first connection is of use
	c.do(opLock).succeeds().atOnce()
	c.do(opClose).succeeds()
	c.do(opConnect).returns(errClosed)
}
