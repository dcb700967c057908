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

// unusedProxy covers the symptoms of a network that allows connections only through its proxy.
func unusedProxy(t *trial) {
	const hint = "HTTPS_PROXY is set, but this SDK uses no proxy"
	t.driver = t.startDriver(t.test, t.driver.sdk, "HTTPS_PROXY=http://127.0.0.1:1")
	unknown := t.newHost("unknown.example.com")
	t.dns.setHost(unknown, hostEntry{})
	refusing, _ := t.publishHost("refusing.example.com")
	silent, ip := t.publishHost("silent.example.com")
	front := t.newIP().String() + fixedPort // the gateway itself would refuse the host name
	t.startFront(front, nil)
	link := newProxy(t.test, []string{front})
	link.listen(t.test, ip+fixedPort)
	link.set(condition{frozen: true}, front)
	for _, host := range []string{unknown, refusing, silent} {
		t.failsWithRemedy(request{Endpoint: t.endpoint(host + fixedPort)}, hint)
	}

	link.set(condition{}, front)
	c := t.open(request{Endpoint: t.endpoint(silent + fixedPort)})
	c.works()
	link.set(condition{down: true}, front)
	outage := c.start(request{Op: opLock, Timeout: second}).returns(errUnavailable).result.Message
	t.require(!strings.Contains(outage, hint), "a client that has reached a gateway reports %q", outage)
}

func wrongPort(t *trial) {
	other := language{grpc: !t.driver.sdk.grpc}
	t.failsWithRemedy(request{Endpoint: t.endpoint(other.addresses(t.node)[0])},
		`check that the endpoint is a gateway's \w+ port \(742\d by default\)`)
}

func wrongNotation(t *trial) {
	endpoint := t.gateway()
	if t.driver.sdk.grpc {
		endpoint = "http://" + endpoint + "/locks"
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

// connectsWithinQuota uses a limit on the TTL that is below the default TTL.
func connectsWithinQuota(t *trial) {
	c := cluster.Start(t.test, 1)
	_, errs, status := cluster.CLI(t.test, c.ClientEnv(cluster.Admin),
		"quota", "set", "client", "*", "--max-ttl", "8s", "--yes")
	t.require(status == 0, "quota set: %s", errs)
	endpoint := t.endpoint(t.driver.sdk.addresses(c.Servers[0])[0])
	t.open(request{Endpoint: endpoint}).start(request{Op: opLock, Try: true}).returns(errQuota)
	t.open(request{Endpoint: endpoint, TTL: 8 * second}).do(opConnect).succeeds()
}
