//go:build system

package kube

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

const (
	// shortTTL is for the steps that must keep a quorum, and longTTL for those that stop two nodes.
	shortTTL = 15 * time.Second
	longTTL  = 5 * time.Minute
)

// TestChart installs the chart, and runs the steps while clients hold locks. Each step leaves a healthy cluster, so
// -run can select any of them.
func TestChart(t *testing.T) {
	g := newGuide(t, "mortise")
	g.run(t, g.createCredentials(t))
	g.awaitHealthy(t)
	for _, step := range []struct {
		name string
		ttl  time.Duration
		run  func(*testing.T, *guide)
	}{
		{"Values", shortTTL, testValues},
		{"Notes", shortTTL, testNotes},
		{"SilentPod", shortTTL, testSilentPod},
		{"NoAdminSecret", shortTTL, testNoAdminSecret},
		{"GrownVolumes", shortTTL, testGrownVolumes},
		{"Upgrade", shortTTL, testUpgrade},
		{"DeletedPod", shortTTL, testDeletedPod},
		{"Eviction", shortTTL, testEviction},
		{"HungEviction", shortTTL, testHungEviction},
		{"Drain", shortTTL, testDrain},
		{"InvalidConfig", shortTTL, testInvalidConfig},
		{"UncheckedConfig", longTTL, testUncheckedConfig},
		{"HungNode", shortTTL, testHungNode},
		{"HungDuringRollout", shortTTL, testHungDuringRollout},
		{"RolloutPolicy", shortTTL, testRolloutPolicy},
		{"SwappedAddresses", longTTL, testSwappedAddresses},
		{"LostVolume", shortTTL, testLostVolume},
		{"RenewedCA", shortTTL, testRenewedCA},
		{"Scaling", shortTTL, testScaling},
		{"Gateways", shortTTL, testGateways},
	} {
		passed := t.Run(step.name, func(t *testing.T) {
			check := g.hold(t, step.ttl)
			step.run(t, g)
			g.awaitHealthy(t)
			check()
		})
		if !passed {
			return
		}
	}
	t.Run("Reinstall", func(t *testing.T) { testReinstall(t, g) })
}

// testValues has the API server validate the branches of the templates that the guide does not use.
func testValues(t *testing.T, g *guide) {
	values, err := filepath.Abs("../deploy/testdata/overrides.yaml")
	must(t, err)
	for _, args := range []string{"--set tls.enabled=false", "--set podMonitor.enabled=false -f " + values} {
		g.run(t, "helm template other "+chart+" -n locks "+args+
			" | kubectl apply --dry-run=server --validate=strict --warnings-as-errors -f -")
	}
	logs := g.run(t, "kubectl -n locks logs -l app.kubernetes.io/component=node --tail -1")
	if line := regexp.MustCompile(".*lease_file.*").FindString(logs); line != "" {
		t.Errorf("with the default values, a node logs %s", line)
	}
}

// testNotes reaches the cluster with the commands that Helm prints after an installation.
func testNotes(t *testing.T, g *guide) {
	notes := g.run(t, "helm get notes mortise -n locks")
	for _, name := range []string{"MORTISE_ENDPOINTS", "MORTISE_HTTP_ENDPOINTS"} {
		if want := name + "=" + os.Getenv(name) + "\n"; !strings.Contains(notes, want) {
			t.Errorf("the notes lack %s", want)
		}
	}
	m := regexp.MustCompile(`(kubectl .* port-forward .*)\s+(mortise .*)`).FindStringSubmatch(notes)
	if m == nil {
		t.Fatalf("the notes lack the commands:\n%s", notes)
	}
	g.run(t, fmt.Sprintf(`unset ${!MORTISE_*}; %s & trap "kill $!" EXIT; %s --wait 1m`, m[1], m[2]))
}

// testSilentPod makes certain what otherwise happens to a few clients: each connection to the virtual address reaches
// the pod that hangs.
func testSilentPod(t *testing.T, g *guide) {
	const patch = `tenant patch service mortise -p '{"spec": {"selector": %s}}'`
	g.run(t, fmt.Sprintf(patch, `{"apps.kubernetes.io/pod-index": "0"}`)+"; sleep 2")
	// Helm must restore the selector, because it refuses to change a field that kubectl has set last.
	defer g.run(t, fmt.Sprintf(patch, "null")+"; "+upgrade+"--wait")
	t.Run("NewClients", func(t *testing.T) {
		check := g.hold(t, shortTTL)
		signalPod(t, "mortise-0", syscall.SIGSTOP)
		defer signalPod(t, "mortise-0", syscall.SIGCONT)
		g.outlastLeases(t)
		check()
	})
}

// testNoAdminSecret makes upgrades repeat the init job without its secret, and with certificates that no longer work.
func testNoAdminSecret(t *testing.T, g *guide) {
	const create = "tenant create secret tls mortise-admin --cert %s.crt --key %[1]s.key"
	g.run(t, `mortise cert create-ca --dir foreign
		mortise cert create-client --dir foreign admin
		mortise cert create-client former-admin`)
	for i, cert := range []string{"", "foreign/client-admin", "certs/client-former-admin", "certs/client-admin"} {
		g.run(t, "tenant delete secret mortise-admin --ignore-not-found")
		if cert != "" {
			g.run(t, fmt.Sprintf(create, cert))
		}
		g.run(t, fmt.Sprintf("%s--set init.longestTTLSeconds=%d --wait --wait-for-jobs --timeout 2m", upgrade, 600+i))
	}
}

func testUpgrade(t *testing.T, g *guide) {
	before := g.podUIDs(t)
	g.run(t, g.scripts[upgradeScript])
	g.requireReplaced(t, before)
}

// testDeletedPod deletes two pods at once, which no disruption budget prevents. The nodes must stop in turn.
func testDeletedPod(t *testing.T, g *guide) {
	g.run(t, "tenant delete pod mortise-1 mortise-2 --timeout 3m")
}

func testEviction(t *testing.T, g *guide) {
	g.run(t, "evict mortise-2")
	g.refuse(t, "evict mortise-0", "disruption budget")
}

// testHungEviction evicts the one pod that the cluster can do without.
func testHungEviction(t *testing.T, g *guide) {
	signalPod(t, "mortise-0", syscall.SIGSTOP)
	g.run(t, "tenant wait --for=condition=Ready=false pod/mortise-0 --timeout 1m")
	g.awaitProtected(t, "mortise-1")
	g.run(t, "evict mortise-0")
	// The kubelet would do this at the end of the grace period.
	signalPod(t, "mortise-0", syscall.SIGKILL)
}

// testDrain drains the host as if two of the nodes ran elsewhere. The evicted node cannot return meanwhile.
func testDrain(t *testing.T, g *guide) {
	defer g.run(t, "kubectl uncordon host")
	g.run(t, "kubectl drain host --timeout 1m --pod-selector 'apps.kubernetes.io/pod-index notin (0,1)'")
}

// rollbackCommand returns the command that restores the current revision.
func rollbackCommand(t *testing.T, g *guide) string {
	return "helm rollback -n locks --wait mortise " + g.run(t,
		"kubectl -n locks get secrets -l owner=helm,status=deployed -o 'jsonpath={.items[0].metadata.labels.version}'")
}

// testInvalidConfig checks that a misspelled setting reaches no pod, not even one that is created afterwards.
func testInvalidConfig(t *testing.T, g *guide) {
	before, rollBack := g.podUIDs(t), rollbackCommand(t, g)
	g.refuse(t, upgrade+"--set config.log.levl=warn", "mortise-check-node")
	if log := g.run(t, "kubectl -n locks logs job/mortise-check-node"); !strings.Contains(log, "levl") {
		t.Errorf("the job does not name the setting:\n%s", log)
	}
	g.refuse(t, upgrade+"--set gateways.replicas=2,gateways.config.log.levl=warn", "mortise-check-gateway")
	// The previous revision is the one with the first mistake.
	g.refuse(t, "helm rollback mortise -n locks", "mortise-check-node")
	g.run(t, rollBack)
	g.requireKept(t, before)
	g.run(t, "kubectl -n locks delete pod mortise-0")
}

// testUncheckedConfig lets a misspelled setting reach the StatefulSet. An old pod must restart with its own.
func testUncheckedConfig(t *testing.T, g *guide) {
	const restarted = `kubectl -n locks wait --timeout 1s \
		--for='jsonpath={.status.containerStatuses[0].lastState.terminated.exitCode}' `
	const ready = "kubectl -n locks wait --timeout 1s --for=condition=Ready pod/mortise-0"
	rollBack := rollbackCommand(t, g)
	g.run(t, upgrade+"--set config.gossip.lisen=:1,configCheck.enabled=false")
	g.await(t, restarted+"pod/mortise-2")
	signalPod(t, "mortise-0", syscall.SIGKILL)
	g.await(t, restarted+"pod/mortise-0")
	g.await(t, ready)
	g.run(t, "kubectl -n locks delete pod mortise-0 --now")
	g.await(t, ready)
	g.run(t, rollBack)
}

// testHungNode checks that no upgrade stops a second node, and that the guide's commands repair the first.
func testHungNode(t *testing.T, g *guide) {
	before := g.podUIDs(t)
	signalPod(t, "mortise-0", syscall.SIGSTOP)
	g.awaitProtected(t, "mortise-1")
	g.awaitHeld(t, upgrade+"--set config.log.level=debug", "mortise-2")
	g.requireKept(t, before)
	g.run(t, g.scripts[repairScript])
	g.requireReplaced(t, before)
}

// testHungDuringRollout checks that a rollout without Helm waits between two pods, and resumes by itself.
func testHungDuringRollout(t *testing.T, g *guide) {
	const (
		patch  = `kubectl -n locks patch statefulset mortise -p '{"spec": {"updateStrategy": {"rollingUpdate": %s}}}'`
		finish = "kubectl -n locks rollout status statefulset/mortise --timeout 5m"
	)
	before := g.podUIDs(t)
	// The partition stops the rollout after its first pod.
	g.run(t, fmt.Sprintf(patch, `{"partition": 2}`))
	g.run(t, "kubectl -n locks rollout restart statefulset/mortise; "+finish)
	g.awaitHealthy(t)
	halfway := g.podUIDs(t)
	signalPod(t, "mortise-0", syscall.SIGSTOP)
	g.awaitProtected(t, "mortise-1")
	g.awaitHeld(t, fmt.Sprintf(patch, "null"), "mortise-1")
	g.requireKept(t, halfway)
	signalPod(t, "mortise-0", syscall.SIGCONT)
	g.run(t, finish)
	g.requireReplaced(t, before)
}

// testRolloutPolicy enables the admission policy, which needs the rights of the whole cluster.
func testRolloutPolicy(t *testing.T, g *guide) {
	const log = `"$MORTISE_KUBE_DIR/log/kube-controller-manager.log"` // Kubernetes drops frequent events
	before := g.podUIDs(t)
	g.run(t, "command "+upgrade+"--set rolloutPolicy.enabled=true")
	signalPod(t, "mortise-0", syscall.SIGSTOP)
	g.await(t, "[[ $(delete_as_statefulset mortise-1 2>&1) = *'while mortise-0 is not ready'* ]]")
	g.run(t, "tenant rollout restart statefulset/mortise")
	g.await(t, "grep 'mortise-2.* is forbidden.*cannot lose a node' "+log)
	g.run(t, "tenant rollout undo statefulset/mortise")
	g.requireKept(t, before)
	signalPod(t, "mortise-0", syscall.SIGCONT)
	g.await(t, "delete_as_statefulset mortise-1")
	g.run(t, "command "+upgrade+"--set rolloutPolicy.enabled=false")
}

// testSwappedAddresses restarts two nodes on each other's IP address, while DNS has the old ones for 8 s longer.
func testSwappedAddresses(t *testing.T, g *guide) {
	var old [3]netip.Addr
	var hosts []byte
	for i := range old {
		ip := g.run(t, fmt.Sprintf("kubectl -n locks get pod mortise-%d -o 'jsonpath={.status.podIP}'", i))
		old[i] = netip.MustParseAddr(ip)
		hosts = fmt.Appendf(hosts, "%s mortise-%d.%s %[3]s\n", ip, i, peers)
	}
	hostsFile := filepath.Join(os.Getenv("MORTISE_KUBE_DIR"), "hosts")
	must(t, os.WriteFile(hostsFile, hosts, 0o644))
	restore := `: >"$MORTISE_KUBE_DIR/hosts"; kubectl uncordon host`
	t.Cleanup(func() { g.run(t, restore) })

	// The new pods stay pending until the test binds them, one at a time.
	g.run(t, "kubectl cordon host; kubectl -n locks delete pod mortise-1 mortise-2 --now")
	for pod, ip := range map[string]netip.Addr{"mortise-1": old[2], "mortise-2": old[1]} {
		// The network plugin assigns the first free address after this one.
		must(t, os.WriteFile("/var/lib/cni/networks/pods/last_reserved_ip.0", []byte(ip.Prev().String()), 0o644))
		g.await(t, fmt.Sprintf(`kubectl -n locks create -f - <<<'{"apiVersion": "v1", "kind": "Binding",
			"metadata": {"name": %q}, "target": {"name": "host"}}'`, pod))
		g.run(t, fmt.Sprintf("kubectl -n locks wait --for='jsonpath={.status.podIP}=%s' pod/%s --timeout 1m", ip, pod))
	}
	g.run(t, "sleep 8; "+restore)
}

// testLostVolume destroys the volume of the pod that the init job addresses, and runs that job again.
func testLostVolume(t *testing.T, g *guide) {
	const volume = "kubectl -n locks get pvc data-mortise-0 -o 'jsonpath={.spec.volumeName}'"
	before := g.run(t, volume)
	g.run(t, g.scripts[lostVolumeScript])
	g.awaitProtected(t, "mortise-1")
	g.run(t, "tenant delete jobs --all; "+upgrade+"--wait --wait-for-jobs")
	// The pod is ready only once its replicas are rebuilt, so no waiting is needed.
	if nodes := g.run(t, "mortise cluster status"); strings.Contains(nodes, ".lost-") {
		t.Errorf("the pod is ready before the rebuild has finished:\n%s", nodes)
	}
	if g.run(t, volume) == before {
		t.Errorf("the pod still has %s", before)
	}
}

func testGrownVolumes(t *testing.T, g *guide) {
	before := g.podUIDs(t)
	g.refuse(t, upgrade+"--set persistence.size=40Gi", immutable)
	g.run(t, g.scripts[growScript])
	g.requireKept(t, before)
	sizes := g.run(t, "tenant get statefulsets,pvc -o 'jsonpath={..requests.storage}'")
	if sizes != "40Gi 40Gi 40Gi 40Gi" {
		t.Errorf("the template and the claims request %s", sizes)
	}
}

// testRenewedCA runs the guide's steps. Instead of pausing, it makes the kubelet update the pods' files a TTL apart.
func testRenewedCA(t *testing.T, g *guide) {
	before := g.podUIDs(t)
	g.run(t, "cp -R certs old")
	g.run(t, fmt.Sprintf(`sleep() {
			for pod in mortise-{0,1,2}; do
				tenant annotate pod $pod --overwrite refreshed=$SECONDS
				command sleep %v
			done
		}
		%s
		sleep`, shortTTL.Seconds(), g.scripts[renewScript]))
	g.requireKept(t, before)
	for i := range before {
		list := fmt.Sprintf("mortise lock ls --endpoints mortise-%d.%s:7420", i, peers)
		g.run(t, list)
		g.refuse(t, list+" --cert-file old/client-admin.crt --key-file old/client-admin.key", "cert")
	}
}

func testScaling(t *testing.T, g *guide) {
	g.refuse(t, upgrade+"--set replicas=1", immutable)
	g.refuse(t, upgrade+"--set region=eu", "cannot change")
	// All remaining pods of the StatefulSet are ready, so only the nodes know that none may stop.
	g.run(t, `kubectl -n locks scale statefulset mortise --replicas 2
		kubectl -n locks wait --for=delete pod/mortise-2 --timeout 1m`)
	g.await(t, "evict mortise-1 dryRun=All")
	g.awaitHeld(t, "evict mortise-1", "mortise-1")
	g.run(t, "kubectl -n locks scale statefulset mortise --replicas 3")
}

func testGateways(t *testing.T, g *guide) {
	before := g.podUIDs(t)
	g.run(t, g.scripts[gatewaysScript])
	g.requireKept(t, before)
	endpoints := g.run(t, `kubectl -n locks get endpointslices -l kubernetes.io/service-name=mortise \
		-o 'jsonpath={.items[*].endpoints[*].targetRef.name}'`)
	if !regexp.MustCompile(`^mortise-gateway-\S+ mortise-gateway-\S+$`).MatchString(endpoints) {
		t.Errorf("the service leads to %s", endpoints)
	}
	// A rollout replaces all addresses of the headless service sooner than DNS forgets them.
	t.Run("Rollout", func(t *testing.T) {
		g.await(t, "(($(getent ahostsv4 mortise-headless.locks.svc | grep -c STREAM) == 2))")
		check := g.hold(t, shortTTL)
		g.run(t, "tenant rollout restart deployment; tenant rollout status deployment/mortise-gateway --timeout 3m")
		g.outlastLeases(t)
		check()
	})
}

func testReinstall(t *testing.T, g *guide) {
	// Nodes that all stop must not wait for each other.
	g.run(t, "helm uninstall mortise -n locks; kubectl -n locks delete pods,pvc --all --timeout 2m")
	g.run(t, "helm install mortise "+chart+" -n locks --set init.longestTTLSeconds=20 --wait --wait-for-jobs")
	log := g.run(t, "tenant logs -l app.kubernetes.io/component=init --tail -1")
	if !strings.Contains(log, "waiting 20s until the old cluster's leases have ended") {
		t.Errorf("the init job did not wait for the old leases:\n%s", log)
	}
	g.awaitHealthy(t)
}

// TestHostSpread installs the default values on too few hosts, as remain after a drain. No host may get a quorum.
func TestHostSpread(t *testing.T) {
	g := newGuide(t, "mortise")
	g.createCredentials(t)
	g.run(t, "command helm install mortise "+chart+" -n locks --set resources.requests.cpu=100m")
	defer g.run(t, "command helm uninstall mortise -n locks") // the rollout policy would outlive the namespace
	g.await(t, "(($(tenant get pods -o yaml | grep -c 'match pod topology spread') == 2))")
}

// TestRegions installs two releases as one cluster, and takes the locks of one region through the other's service.
func TestRegions(t *testing.T) {
	g := newGuide(t, "mortise-eu")
	g.createCredentials(t)
	g.run(t, g.scripts[regionsScript])
	g.run(t, "mortise cluster status --wait 3m; mortise pin set "+t.Name()+"/ us --yes --wait")
	check := g.hold(t, shortTTL)
	status := g.run(t, "mortise cluster status --wait 3m")
	for _, node := range []string{`mortise-eu-2 .*\beu\b`, `mortise-us-2 .*\bus\b`} {
		if !regexp.MustCompile(node).MatchString(status) {
			t.Errorf("no node matches %s:\n%s", node, status)
		}
	}
	check()
}
