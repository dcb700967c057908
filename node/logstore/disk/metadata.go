package disk

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/mortise-lock/mortise/node/logstore"
)

// Format is the version of the key and value layout. Open rejects any other.
const Format = 2

// maxMeta is the maximum size of a PutMeta value: twice the largest placement map, which a node must be able
// to persist.
const maxMeta = 16 << 20

// Identity identifies the node that owns a data directory.
type Identity struct {
	ClusterID string
	NodeID    uint64
}

// get returns a copy of the payload, or nil when there is none.
func (s *Store) get(key []byte) ([]byte, error) {
	v, c, err := s.db.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("%q: %w", key, markCorrupt(err))
	}
	defer func() { _ = c.Close() }()
	r := unseal(key, v)
	if r.err != nil {
		return nil, fmt.Errorf("%w: %q: %w", logstore.ErrCorrupt, key, r.err)
	}
	return append([]byte{}, r.b...), nil
}

func (s *Store) getNumber(key []byte) (n uint64, found bool, err error) {
	p, err := s.get(key)
	if p == nil || err != nil {
		return 0, false, err
	}
	r := reader{b: p}
	n = r.uvarint("number")
	if err := r.end(); err != nil {
		return 0, false, fmt.Errorf("%w: %q: %w", logstore.ErrCorrupt, key, err)
	}
	return n, true, nil
}

// checkFormat rejects other layout versions and foreign databases. In an empty database it writes the version
// and returns true.
func (s *Store) checkFormat(existed bool) (created bool, err error) {
	format, found, err := s.getNumber(keyFormat)
	if err != nil {
		return false, err
	}
	switch {
	case format == Format:
		return false, nil
	case format > Format:
		return false, fmt.Errorf("%w: got format %d, want %d", ErrNewer, format, Format)
	case found:
		return false, fmt.Errorf("unsupported log store format %d, want %d", format, Format)
	}
	if existed {
		// Without a version, the database is foreign unless a crash left it empty.
		it, err := s.db.NewIter(nil)
		if err != nil {
			return false, err
		}
		empty := !it.First()
		if err := it.Close(); err != nil {
			return false, err
		}
		if !empty {
			return false, fmt.Errorf("%w: the database was not created by Mortise", ErrForeign)
		}
	}
	return true, s.set(keyFormat, appendNumber(nil, Format))
}

func (s *Store) loadIdentity() error {
	p, err := s.get(keyIdentity)
	if p == nil || err != nil {
		return err
	}
	r := reader{b: p}
	id := Identity{NodeID: r.uvarint("node id")}
	if r.err != nil {
		return fmt.Errorf("%w: identity: %w", logstore.ErrCorrupt, r.err)
	}
	id.ClusterID = string(r.b)
	s.identity = &id
	return nil
}

// Identity returns the stored identity, or false if there is none yet.
func (s *Store) Identity() (Identity, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.identity == nil {
		return Identity{}, false
	}
	return *s.identity, true
}

// PutIdentity durably stores the node's identity. It is idempotent; a different identity is an error that
// wraps ErrForeign.
func (s *Store) PutIdentity(id Identity) error {
	if id.ClusterID == "" || id.NodeID == 0 {
		return errors.New("disk: Identity needs ClusterID and NodeID")
	}
	if have, ok := s.Identity(); ok {
		return s.checkIdentity(have, id)
	}
	v := append(binary.AppendUvarint([]byte{0, 0, 0, 0}, id.NodeID), id.ClusterID...)
	if err := s.set(keyIdentity, v); err != nil {
		return err
	}
	s.mu.Lock()
	s.identity = &id
	s.mu.Unlock()
	return nil
}

func (s *Store) checkIdentity(have, want Identity) error {
	switch {
	case have.ClusterID != want.ClusterID:
		return s.annotate(fmt.Errorf("%w: found cluster %s, want %s", ErrForeign, have.ClusterID, want.ClusterID))
	case have.NodeID != want.NodeID:
		return s.annotate(fmt.Errorf("%w: found node %d, want %d", ErrForeign, have.NodeID, want.NodeID))
	}
	return nil
}

// PutMeta stores up to 16 MiB of node metadata under a name, and blocks until it is durable.
func (s *Store) PutMeta(name string, value []byte) error {
	if len(value) > maxMeta {
		return fmt.Errorf("disk: metadata %q has %d bytes, exceeding the limit of %d", name, len(value), maxMeta)
	}
	return s.set(metaKey(name), append([]byte{0, 0, 0, 0}, value...))
}

// Meta returns the value stored by PutMeta, or nil if there is none.
func (s *Store) Meta(name string) ([]byte, error) {
	var v []byte
	if err := s.use(func() (err error) { v, err = s.get(metaKey(name)); return err }); err != nil {
		return nil, err
	}
	return v, nil
}

// set writes and syncs one key. The first sumLen bytes of value are reserved for the checksum.
func (s *Store) set(key, value []byte) error {
	return s.use(func() error {
		err := s.wal.write(s.db, true, func() error { return s.db.Set(key, seal(key, value), pebble.Sync) })
		if err != nil {
			s.fail(err)
		}
		return err
	})
}

// use is guard for a call that may follow Close or a failure.
func (s *Store) use(f func() error) error {
	if err := s.Failed(); err != nil {
		return err
	}
	if !s.closeMu.TryRLock() {
		return pebble.ErrClosed
	}
	defer s.closeMu.RUnlock()
	return s.guard(f)
}
