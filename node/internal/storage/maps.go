package storage

import (
	"cmp"
	"fmt"
	"sync"
	"sync/atomic"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/placement"
)

// Maps holds the node's copy of the placement map, in memory and on disk. It is safe for concurrent use.
type Maps struct {
	storage *Dir
	current atomic.Pointer[placementv1.Map]
	loaded  atomic.Pointer[placementv1.Map] // the last result of Load

	mu      sync.Mutex    // serializes updates
	changed chan struct{} // closed and replaced when the map changes

	saveMu sync.Mutex       // serializes writes
	saved  *placementv1.Map // the last map that this process has written
}

// NewMaps returns a store without a current map.
func NewMaps(dir *Dir) *Maps {
	return &Maps{storage: dir, changed: make(chan struct{})}
}

// Get returns the current map, or nil until the node belongs to a cluster.
func (s *Maps) Get() *placementv1.Map { return s.current.Load() }

// Newest returns the current map or, while the node starts, the one that it has loaded last. It is nil if the data
// directory is empty.
func (s *Maps) Newest() *placementv1.Map { return cmp.Or(s.current.Load(), s.loaded.Load()) }

// Set adopts m if it is newer than the current map. It does not write to the disk. A map from a peer must have passed
// placement.CheckHistory.
func (s *Maps) Set(m *placementv1.Map) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if old := s.current.Load(); old != nil && old.Generation >= m.Generation {
		return
	}
	s.current.Store(m)
	s.storage.Proc.Config.OnPolicy(m.Settings.GetPolicy())
	s.storage.Proc.Config.Monitor.SetMap(m)
	close(s.changed)
	s.changed = make(chan struct{})
}

// Watch returns the current map and a channel that is closed when the map changes.
func (s *Maps) Watch() (*placementv1.Map, <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current.Load(), s.changed
}

// Save writes m to disk, unless it has written a newer map. It does not change the current map. It fails if this build
// does not support m.
func (s *Maps) Save(m *placementv1.Map) error {
	if err := placement.CheckVersion(m); err != nil {
		return err
	}
	s.saveMu.Lock()
	defer s.saveMu.Unlock()
	if s.saved.GetClusterId() == m.ClusterId && s.saved.GetGeneration() > m.Generation {
		return nil
	}
	err := s.storage.Put(MetaMap, m)
	if err == nil {
		s.saved = m
	}
	return err
}

// Load reads the map from disk.
func (s *Maps) Load() (*placementv1.Map, error) {
	m := new(placementv1.Map)
	if err := s.storage.Get(MetaMap, m); err != nil {
		return nil, err
	}
	if err := placement.CheckVersion(m); err != nil {
		return nil, fmt.Errorf("data directory %s: %w", s.storage.Proc.Config.DataDir, err)
	}
	if err := placement.Validate(m); err != nil {
		return nil, fmt.Errorf("%w: invalid stored placement map: %w", logstore.ErrCorrupt, err)
	}
	s.loaded.Store(m)
	return m, nil
}
