package diagnosis

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// ClusterKeySetting is the name of the shared setting that has one value for each cluster key.
const ClusterKeySetting = "cluster_key"

const (
	reloaded  = " The file is reloaded without a restart."
	restarted = " Restart one server at a time."
	splitTier = "Fast locks at these gateways may not exclude each other." + restarted
)

// effects has the consequence of a difference in each shared setting. A setting without an entry is compared too.
var effects = map[string]string{
	ClusterKeySetting:        "Servers reject the gossip and the session tokens of a key that they lack." + reloaded,
	"tls.ca_file":            "A server rejects the peers of a CA that it lacks." + reloaded,
	"tls.client_ca_file":     "A gateway rejects the clients of a CA that it lacks." + reloaded,
	"tls.peer_names":         "A server rejects the peers whose names it lacks." + restarted,
	"auth.superusers":        "A credential has all permissions at only some gateways." + restarted,
	"auth.issuer_token_file": "A gateway without the file may reject the clients of an OIDC issuer." + restarted,
	"redis.primaries":        splitTier,
	"redis.sentinels":        splitTier,
	"redis.db":               splitTier,
}

// variant is one value of a property, and the servers that have the value.
type variant struct {
	value   string
	servers []server
}

// variants groups servers by their value of a property, the rarest value first. It skips a server without a value.
func variants(servers []server, valueOf func(server) string) (all []variant) {
	byValue := map[string][]server{}
	for _, v := range servers {
		if value := valueOf(v); value != "" {
			byValue[value] = append(byValue[value], v)
		}
	}
	for value, servers := range byValue {
		all = append(all, variant{value, servers})
	}
	slices.SortFunc(all, func(a, b variant) int {
		return cmp.Or(cmp.Compare(len(a.servers), len(b.servers)), cmp.Compare(a.value, b.value))
	})
	return all
}

// String returns a phrase such as "v2 on nodes n1, n2 and gateway edge".
func (x variant) String() string {
	var parts []string
	for _, role := range []string{"node", "gateway"} {
		switch names := x.names(role); {
		case len(names) == 1:
			parts = append(parts, role+" "+names[0])
		case len(names) > 1:
			parts = append(parts, role+"s "+listNames(names))
		}
	}
	return x.value + " on " + strings.Join(parts, " and ")
}

func (x variant) names(role string) (names []string) {
	for _, v := range x.servers {
		if v.role == role {
			names = append(names, v.name)
		}
	}
	return names
}

// difference reports a property that must be equal on all servers, unless it is. The finding is only a warning, and
// does not affect health or readiness, because every upgrade, rotation and rolling restart passes through a difference.
// It lists all values, because the most common value need not be the right value.
func difference(subject string, all []variant, advice string) []Finding {
	if len(all) < 2 {
		return nil
	}
	f := Finding{Severity: Warning, Advice: advice, Commands: []string{command("cluster status", "")}}
	var parts []string
	for _, x := range all {
		parts = append(parts, x.String())
		if len(x.servers) <= len(all[len(all)-2].servers) {
			f.Nodes = append(f.Nodes, x.names("node")...)
		}
	}
	f.Cause = fmt.Sprintf("The %s differs between servers: %s.", subject, joinListed(parts, "; "))
	return []Finding{f}
}

// setting returns a shared setting of the server, or nil if the server does not use or does not report the setting.
func (v server) setting(name string) *placementv1.SharedSetting {
	for _, x := range v.process.GetSharedSettings() {
		if x.Name == name {
			return x
		}
	}
	return nil
}

func settingVariants(servers []server, name string) []variant {
	return variants(servers, func(v server) string {
		if x := v.setting(name); x != nil {
			return cmp.Or(strings.Join(x.Values, ", "), "none")
		}
		return ""
	})
}

// differentSettings compares every setting that the servers report.
func differentSettings(s *State) (found []Finding) {
	servers, comparable := s.servers(), map[string]bool{}
	sameKeys := len(settingVariants(servers, ClusterKeySetting)) < 2
	for _, v := range servers {
		for _, x := range v.process.GetSharedSettings() {
			comparable[x.Name] = sameKeys || !x.Keyed
		}
	}
	for _, name := range slices.Sorted(maps.Keys(comparable)) {
		if !comparable[name] {
			continue
		}
		advice := strings.TrimSpace("Give all servers the same value. " + effects[name])
		for _, f := range difference("setting "+name, settingVariants(servers, name), advice) {
			f.Object = name
			found = append(found, f)
		}
	}
	return found
}

// keysClash reports whether some nodes reject each other's cluster keys, and differentSettings reports those keys.
func (s *State) keysClash() bool {
	return slices.ContainsFunc(s.Cluster.Nodes, (*placementv1.NodeStatus).GetKeyDiffers) &&
		len(settingVariants(s.servers(), ClusterKeySetting)) > 1
}
