package gossip

import (
	"bytes"
	"slices"

	"github.com/hashicorp/memberlist"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
)

// newKeyring returns a memberlist keyring that follows ring, or nil if ring is nil.
func newKeyring(ring *clusterkey.Ring) *memberlist.Keyring {
	if ring == nil {
		return nil
	}
	keyring := new(memberlist.Keyring)
	ring.Watch(func(keys clusterkey.Keys) { install(keyring, keys) })
	return keyring
}

// install updates a keyring that is in use, without ever leaving it empty. The keyring's methods fail only for a key of
// the wrong size, for the use of an absent key, and for the removal of the primary key.
func install(keyring *memberlist.Keyring, keys clusterkey.Keys) {
	const purpose = "mortise gossip key 1"
	var wanted [][]byte
	for _, k := range keys {
		wanted = append(wanted, k.Derive(purpose))
	}
	primary := keys.Primary().Derive(purpose)
	_ = keyring.AddKey(primary)
	_ = keyring.UseKey(primary)
	obsolete := func(key []byte) bool {
		return !slices.ContainsFunc(wanted, func(w []byte) bool { return bytes.Equal(w, key) })
	}
	// Remove keys only from the end. Otherwise RemoveKey shifts a slice that receivers read without a lock.
	for have := keyring.GetKeys(); slices.ContainsFunc(have, obsolete); have = keyring.GetKeys() {
		_ = keyring.RemoveKey(have[len(have)-1])
	}
	for _, key := range wanted {
		_ = keyring.AddKey(key)
	}
}
