package server

import (
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/servertls"
)

// maxSharedValues bounds the values that a server reports for one setting. A bundle can have hundreds of CAs.
const maxSharedValues = 8

// sharedSettings returns the settings in effect that must be equal on all servers that use them. Diagnosis compares
// them. Anyone who may read the cluster's status can see the result. certs is nil for plaintext.
func sharedSettings(c *config.Config, keys clusterkey.Keys, certs *servertls.Source) []*placementv1.SharedSetting {
	var ids []string
	for _, k := range keys {
		ids = append(ids, fmt.Sprint(k)) // the role and the public ID
	}
	all := []*placementv1.SharedSetting{publicSetting(diagnosis.ClusterKeySetting, ids...)}
	if certs != nil {
		peers, clients := certs.Authorities()
		all = append(all, publicSetting("tls.ca_file", peers...), publicSetting("tls.peer_names", c.TLS.PeerNames...))
		if c.Gateway.Enabled {
			all = append(all, publicSetting("tls.client_ca_file", clients...))
		}
	}
	if !c.Gateway.Enabled {
		return all
	}
	issuerToken := publicSetting("auth.issuer_token_file")
	if c.Auth.IssuerTokenFile != "" {
		issuerToken.Values = []string{"set"} // each server has its own token
	}
	all = append(all, confidentialSetting("auth.superusers", keys.Primary(), c.Auth.Superusers), issuerToken,
		publicSetting("redis.primaries", c.Redis.Primaries...))
	if len(c.Redis.Primaries) > 0 {
		all = append(all, publicSetting("redis.sentinels", c.Redis.Sentinels...),
			publicSetting("redis.db", fmt.Sprint(c.Redis.DB)))
	}
	return all
}

// publicSetting reports the values themselves. Their order and repetitions have no effect in any shared setting.
func publicSetting(name string, values ...string) *placementv1.SharedSetting {
	values = sortedSet(values)
	if listed := maxSharedValues - 1; len(values) > maxSharedValues {
		rest := values[listed:]
		values = append(values[:listed],
			fmt.Sprintf("%d more with the digest %.4x", len(rest), sha256.Sum256(fmt.Appendf(nil, "%q", rest))))
	}
	return &placementv1.SharedSetting{Name: name, Values: values}
}

// confidentialSetting reports a digest under the cluster key. With a plain hash, a reader could guess the values.
func confidentialSetting(name string, key clusterkey.Key, values []string) *placementv1.SharedSetting {
	s := &placementv1.SharedSetting{Name: name, Keyed: true}
	if values = sortedSet(values); len(values) > 0 {
		mac := hmac.New(sha256.New, key.Derive("mortise shared setting"))
		mac.Write(fmt.Appendf(nil, "%q", values))
		s.Values = []string{fmt.Sprintf("a list of %d with the digest %.4x", len(values), mac.Sum(nil))}
	}
	return s
}

func sortedSet(values []string) []string { return slices.Compact(slices.Sorted(slices.Values(values))) }
