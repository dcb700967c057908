package slab

// Index finds slab records by a 32-bit hash, at about twelve bytes per record. It uses extendible hashing (Fagin
// et al., 1979) over linearly probed segments, so an insert never rehashes the whole table. It is not safe
// for concurrent use.
type Index struct {
	dir   []*segment // 1<<depth entries, indexed by the top bits of the hash
	depth uint8
	n     int
}

type segment struct {
	slots []slot
	n     int32
	depth uint8
}

// slot stores the whole hash, so that neither a probe nor a split reads a record: each read would be a cache miss.
type slot struct {
	hash   uint32
	handle uint32 // 0 if the slot is free
}

const (
	// The first segment doubles from minSlots, so that an empty index is small. Segments of segmentSlots split instead.
	minSlots, segmentSlots = 8, 512
	// maxDepth bounds the directory size. A segment at this depth doubles again.
	maxDepth = 20
)

// NewIndex returns an empty index.
func NewIndex() Index { return Index{dir: []*segment{{slots: make([]slot, minSlots)}}} }

func (x *Index) seg(hash uint32) *segment { return x.dir[hash>>(32-x.depth)] }

func (s *segment) mask() uint32 { return uint32(len(s.slots) - 1) }

// Find returns the first handle with the given hash for which eq is true, or 0.
func (x *Index) Find(hash uint32, eq func(h uint32) bool) uint32 {
	s := x.seg(hash)
	for i := hash & s.mask(); s.slots[i].handle != 0; i = (i + 1) & s.mask() {
		if v := s.slots[i]; v.hash == hash && eq(v.handle) {
			return v.handle
		}
	}
	return 0
}

// Insert adds handle h, which must not be in the index.
func (x *Index) Insert(hash, h uint32) {
	s := x.seg(hash)
	for ; int(s.n) >= len(s.slots)*7/8; s = x.seg(hash) {
		if len(s.slots) < segmentSlots || s.depth >= maxDepth {
			s.double()
		} else {
			x.split(s, hash)
		}
	}
	s.put(slot{hash, h})
	x.n++
}

func (s *segment) put(v slot) {
	i := v.hash & s.mask()
	for s.slots[i].handle != 0 {
		i = (i + 1) & s.mask()
	}
	s.slots[i] = v
	s.n++
}

func (s *segment) double() {
	old := s.slots
	s.slots, s.n = make([]slot, 2*len(old)), 0
	for _, v := range old {
		if v.handle != 0 {
			s.put(v)
		}
	}
}

// split moves the slots of s whose next hash bit is set to a new segment. hash is any hash that belongs to s.
func (x *Index) split(s *segment, hash uint32) {
	if s.depth == x.depth {
		dir := make([]*segment, 2*len(x.dir))
		for i, s := range x.dir {
			dir[2*i], dir[2*i+1] = s, s
		}
		x.dir = dir
		x.depth++
	}
	// The directory entries of s share the top s.depth bits of the hash.
	width := uint32(1) << (x.depth - s.depth)
	first := hash >> (32 - x.depth) &^ (width - 1)
	high := &segment{slots: make([]slot, segmentSlots), depth: s.depth + 1}
	for i := width / 2; i < width; i++ {
		x.dir[first+i] = high
	}
	old := [segmentSlots]slot(s.slots)
	clear(s.slots)
	s.n, s.depth = 0, high.depth
	for _, v := range &old {
		if v.handle != 0 {
			x.seg(v.hash).put(v)
		}
	}
}

// Remove deletes handle h. It panics if h is not in the index.
func (x *Index) Remove(hash, h uint32) {
	s := x.seg(hash)
	mask := s.mask()
	i := hash & mask
	for ; s.slots[i].handle != h; i = (i + 1) & mask {
		if s.slots[i].handle == 0 {
			panic("slab: removed handle is not in the index")
		}
	}
	// Backward-shift deletion: fill the gap with later entries whose probe sequence crosses it.
	for j := (i + 1) & mask; s.slots[j].handle != 0; j = (j + 1) & mask {
		if (j-s.slots[j].hash)&mask >= (j-i)&mask {
			s.slots[i], i = s.slots[j], j
		}
	}
	s.slots[i] = slot{}
	s.n--
	x.n--
}

// Len returns the number of handles.
func (x *Index) Len() int { return x.n }

// Bytes estimates the memory in use. It ignores the small directory, whose size depends on the hash function.
func (x *Index) Bytes() int { return x.n * 12 }
