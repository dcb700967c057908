//go:build system

package kube

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// TestArgoCD syncs an application that has its credentials and its service account under extraObjects.
func TestArgoCD(t *testing.T) {
	g := newGuide(t, "mortise")
	g.createCredentials(t)
	g.run(t, `cat >values.yaml <<END
serviceAccountName: own
tls: {trustBundle: {kind: Secret, name: own-trust, key: bundle.pem}}
extraObjects:
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: own}}
- {apiVersion: v1, kind: Secret, metadata: {name: own-trust}, data: {bundle.pem: $(base64 -w 0 certs/ca.crt)}}
END
		for name in mortise-{key,tls,admin}; do
			data=$(tenant get secret $name -o 'jsonpath={.data}')
			echo "- {apiVersion: v1, kind: Secret, metadata: {name: $name}, data: $data}" >>values.yaml
		done
		tenant delete secret/mortise-{key,tls,admin} configmap/mortise-trust`)
	app := application{g, "mortise"}

	// The first job is not authorized. It must leave no marker, or its successor would wait for 11 minutes.
	must(t, app.sync(t, "-f values.yaml --set 'config.auth.superusers={other}'"))
	g.await(t, `tenant wait pods -l app.kubernetes.io/component=init --timeout 1s \
		--for='jsonpath={.status.containerStatuses[0].lastState.terminated.exitCode}'`)
	g.run(t, "tenant delete statefulset mortise --cascade=foreground")
	app.converge(t, "-f values.yaml")
	g.awaitHealthy(t)

	check, before := g.hold(t, shortTTL), g.podUIDs(t)
	for value, want := range map[string]string{"config.log.levl=warn": "mortise-check-node", "replicas=1": immutable} {
		if err := app.sync(t, "-f values.yaml --set "+value); err == nil || !strings.Contains(err.Error(), want) {
			t.Fatalf("%s: got %v, want a failure with %q", value, err, want)
		}
	}
	// A new job accepts the running cluster although its arguments differ, and restores the marker.
	g.run(t, "tenant delete configmap mortise-initialized")
	app.converge(t, "-f values.yaml --set 'gateways.replicas=2,init.args={--shards=5}'")
	g.run(t, "tenant get configmap mortise-initialized")
	g.requireKept(t, before)
	check()
}

// TestArgoCDReinstall deletes the workloads and the volumes while a client that cannot hear of it holds a lock.
func TestArgoCDReinstall(t *testing.T) {
	const ttl, values = 2 * time.Minute, "--set init.longestTTLSeconds=120"
	g := newGuide(t, "mortise")
	g.createCredentials(t)
	app := application{g, "mortise"}
	app.converge(t, values)

	leaseStart := time.Now()
	holder := cluster.StartProcess(t, "the first client",
		exec.Command(cluster.Binary, "lock", "hold", "held", "--ttl", ttl.String()))
	holder.WaitLog(t, `"token"`, time.Minute)
	holder.Kill()
	app.destroy(t)
	must(t, app.sync(t, values))
	g.run(t, "tenant wait --for=condition=Ready pod/mortise-0 --timeout 5m")
	g.await(t, "mortise lock run held --timeout 5s -- true")
	if elapsed := time.Since(leaseStart); elapsed < ttl {
		t.Errorf("a second client got the lock %v into its lease of %v", elapsed, ttl)
	}
}

// TestArgoCDSingleNode installs one node without TLS, and grows it to three.
func TestArgoCDSingleNode(t *testing.T) {
	g := newGuide(t, "mortise")
	g.createCredentials(t)
	app := application{g, "mortise"}
	app.converge(t, "--set tls.enabled=false,replicas=1")
	g.run(t, "tenant delete statefulset mortise --cascade=orphan")
	app.converge(t, "--set tls.enabled=false")
	status := g.run(t, "unset MORTISE_{CA,CERT,KEY}_FILE; mortise cluster status --wait 3m")
	if !strings.Contains(status, "mortise-2") {
		t.Errorf("the new nodes have not joined:\n%s", status)
	}
}

// TestArgoCDRegions syncs the guide's two regions. Both must leave a marker, because either can run the next init.
func TestArgoCDRegions(t *testing.T) {
	g := newGuide(t, "mortise-us")
	g.createCredentials(t)
	preparation, _, _ := strings.Cut(g.scripts[regionsScript], "helm install")
	g.run(t, preparation)
	eu, us := application{g, "mortise-eu"}, application{g, "mortise-us"}
	must(t, eu.sync(t, "-f regions.yaml --set region=eu"))
	us.converge(t, "-f regions.yaml --set region=us,init.enabled=false")
	g.run(t, "mortise lock run a --timeout 1m -- true")

	// The job of an upgrade must succeed while the other region is down.
	g.run(t, "tenant delete statefulset mortise-us --cascade=orphan; tenant delete pod mortise-us-{0,1,2} --now")
	eu.converge(t, "-f regions.yaml --set region=eu,init.longestTTLSeconds=600")
	eu.destroy(t)
	us.destroy(t)
	g.run(t, "tenant get configmap mortise-{eu,us}-initialized")
}
