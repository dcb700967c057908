//go:build system

package guides

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/netns"
)

// serveDNS answers queries for clusterName with the addresses that the file has at that time.
func serveDNS(t *testing.T, ip, file string) {
	conn := e2e.Must(net.ListenPacket("udp", ip+":53"))(t)
	t.Cleanup(func() { conn.Close() })
	answer := func(w dns.ResponseWriter, q *dns.Msg) {
		r := new(dns.Msg).SetReply(q)
		r.Authoritative = true
		text, _ := os.ReadFile(file) // without the file, there are no records
		for _, address := range strings.Fields(string(text)) {
			if q := q.Question[0]; q.Name == clusterName+"." && q.Qtype == dns.TypeA {
				header := dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: q.Qclass, Ttl: 60}
				r.Answer = append(r.Answer, &dns.A{Hdr: header, A: net.ParseIP(address)})
			}
		}
		_ = w.WriteMsg(r) // the resolver retries
	}
	go dns.ActivateAndServe(nil, conn, dns.HandlerFunc(answer))
}

// The parts of TestGuideFirstClusterAndIncident that the guides describe in words, or that are not the admin's doing.
const (
	createName = `echo nameserver 10.0.0.53 >resolv.conf; mount --bind resolv.conf /etc/resolv.conf
printf '10.0.0.%d\n' 1 2 3 >records
`
	startMonitoringAndApplication = `cp certs/ca.crt .
setpriv --pdeathsig KILL prometheus --config.file deployment-2.yaml --storage.tsdb.path tsdb \
	--web.listen-address 10.0.0.90:9090 2>prometheus.log &
await() { until [ -n "$(promtool query instant http://10.0.0.90:9090 "$1")" ]; do sleep 2; done; }
await 'max(mortise_cluster_state) == 1 and count(up == 1) == 3'
mortise lock run billing/held --cert-file certs/client-billing.crt --key-file certs/client-billing.key -- \
	sh -c 'touch holding; while [ -e holding ]; do sleep 1; done' &
application=$!
until [ -e holding ]; do sleep 1; done
`
	// The person on call has a new shell, and runs every command that the diagnosis prints.
	followOnCall = `await 'ALERTS{alertname="MortiseNoFaultTolerance"}'
env -i PATH="$PATH" bash -c "$(cat on-call.sh)"' >findings; grep "n3 is not running" findings &&
	grep "^    mortise " findings >commands && bash -ex commands'
`
	checkOutcome = `await 'max(mortise_cluster_state) == 1 and count(up == 1) == 3'
await 'absent(ALERTS{severity="critical"})'
rm holding; wait $application
`
)

// TestGuideFirstClusterAndIncident does what a new admin would with the deployment guide and the runbook: install
// and monitor a cluster, lose a host, and replace it. It then replaces the other two hosts. An application that is
// configured as in the guide must keep its lock throughout.
func TestGuideFirstClusterAndIncident(t *testing.T) {
	netns.SkipUnlessRoot(t)
	if _, err := exec.LookPath("promtool"); err != nil {
		t.Skip("install Prometheus to enable (apt-get install prometheus): promtool was not found")
	}
	e2e.ParallelUnlessLong(t)
	const doc = "docs/operate/deployment.md"
	loopback := strings.NewReplacer("10.0.0", fmt.Sprintf("127.%d.203", 1+os.Getpid()%250))
	dir := guideDirectory(t, loopback, doc)
	serveDNS(t, loopback.Replace("10.0.0.53"), filepath.Join(dir, "records"))
	for name, text := range map[string][]byte{
		"alerts.yml": e2e.Must(os.ReadFile(e2e.Repository + "/ops/deploy/prometheus/alerts.yml"))(t),
		"on-call.sh": []byte(codeBlocks(t, "docs/operate/runbook.md", "sh")[0].text),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	script := guidePrelude + createName + guideScript(t, doc, isRoutine) + startMonitoringAndApplication
	replace := guideScript(t, doc, func(section string) bool { return section == "Replacing a host" })
	for i, lost := range []int{3, 2, 1} {
		added := 4 + i
		script += fmt.Sprintf("kill -9 $(cat n%d.pid)\n", lost)
		if i == 0 {
			script += followOnCall
		}
		script += fmt.Sprintf("export MORTISE_DATA_DIR=n%d-data MORTISE_PID_FILE=n%[1]d.pid\n", added)
		updateName := fmt.Sprintf("sed -i 's/^10.0.0.%d$/10.0.0.%d/' records\n", lost, added)
		script += strings.NewReplacer("n4", fmt.Sprint("n", added), "10.0.0.4", fmt.Sprint("10.0.0.", added),
			"z3", fmt.Sprint("z", lost), "mortise cluster status", updateName+"mortise cluster status").Replace(replace)
	}
	script = loopback.Replace(script + checkOutcome)
	runGuide(t, dir, exec.Command("unshare", "--mount", "bash", "-c", script), 8*time.Minute)
}
