package slab

// Index finds slab records by a 32-bit hash, at about nine bytes per record. It uses extendible hashing (Fagin
// et al., 1979) over linearly probed segments, so an insert never rehashes the whole table. It is not safe
// for concurrent use.
type Index struct {
	dir   []*segment // 1<<depth entries, indexed by the top bits of the hash
	depth uint8
	n     int
	// hashOf returns a record's hash. Segments store only half of it, so splits recompute it.
	hashOf func(h uint32) uint32
}

type segment struct {
	depth uint8
	n     int
	slot  []uint32
	// low holds the low half of each slot's hash. A nearly full segment has probe sequences of dozens of slots, and
	// reading each slot's record instead would cost a cache miss.
	low []uint16
}

func newSegment(depth uint8, slots int) *segment {
	return &segment{depth: depth, slot: make([]uint32, slots), low: make([]uint16, slots)}
}

// home returns the first slot of the probe sequence for hash. It depends only on the low half.
func (s *segment) home(hash uint32) uint32 { return uint32(uint16(hash)) & uint32(len(s.slot)-1) }

const (
	segmentSlots = 512
	// maxDepth bounds the directory size. A segment at this depth doubles instead of splitting.
	maxDepth = 20
)

// NewIndex returns an empty index. hashOf must return the hash with which a handle was inserted.
func NewIndex(hashOf func(h uint32) uint32) Index {
	return Index{dir: []*segment{newSegment(0, segmentSlots)}, hashOf: hashOf}
}

func (x *Index) seg(hash uint32) *segment { return x.dir[hash>>(32-x.depth)] }

// Find returns the first handle with the given hash for which eq is true, or 0. eq may also see other handles.
func (x *Index) Find(hash uint32, eq func(h uint32) bool) uint32 {
	s := x.seg(hash)
	mask := uint32(len(s.slot) - 1)
	for i := s.home(hash); s.slot[i] != 0; i = (i + 1) & mask {
		if s.low[i] == uint16(hash) && eq(s.slot[i]) {
			return s.slot[i]
		}
	}
	return 0
}

// Insert adds handle h, which must not be in the index.
func (x *Index) Insert(hash, h uint32) {
	for {
		s := x.seg(hash)
		if s.n < len(s.slot)*7/8 {
			s.put(hash, h)
			x.n++
			return
		}
		x.split(s, hash)
	}
}

func (s *segment) put(hash, h uint32) {
	mask := uint32(len(s.slot) - 1)
	i := s.home(hash)
	for s.slot[i] != 0 {
		i = (i + 1) & mask
	}
	s.slot[i], s.low[i] = h, uint16(hash)
	s.n++
}

func (x *Index) split(s *segment, hash uint32) {
	old := s.slot
	if s.depth >= maxDepth {
		*s = *newSegment(s.depth, 2*len(old))
		for _, h := range old {
			if h != 0 {
				s.put(x.hashOf(h), h)
			}
		}
		return
	}
	if s.depth == x.depth {
		dir := make([]*segment, 2*len(x.dir))
		for i, s := range x.dir {
			dir[2*i], dir[2*i+1] = s, s
		}
		x.dir = dir
		x.depth++
	}
	d := s.depth + 1
	low, high := newSegment(d, segmentSlots), newSegment(d, segmentSlots)
	for _, h := range old {
		if h == 0 {
			continue
		}
		if g := x.hashOf(h); g>>(32-d)&1 == 0 {
			low.put(g, h)
		} else {
			high.put(g, h)
		}
	}
	// Repoint the directory entries of s, which share the top s.depth bits of the hash.
	width := uint32(1) << (x.depth - s.depth)
	first := hash >> (32 - x.depth) &^ (width - 1)
	for i := uint32(0); i < width; i++ {
		if i < width/2 {
			x.dir[first+i] = low
		} else {
			x.dir[first+i] = high
		}
	}
}

// Remove deletes handle h. It panics if h is not in the index.
func (x *Index) Remove(hash, h uint32) {
	s := x.seg(hash)
	mask := uint32(len(s.slot) - 1)
	i := s.home(hash)
	for s.slot[i] != h {
		if s.slot[i] == 0 {
			panic("slab: removed handle is not in the index")
		}
		i = (i + 1) & mask
	}
	// Backward-shift deletion: fill the gap with later entries whose probe sequence crosses it.
	for j := (i + 1) & mask; s.slot[j] != 0; j = (j + 1) & mask {
		want := s.home(uint32(s.low[j]))
		if (j-want)&mask >= (j-i)&mask {
			s.slot[i], s.low[i] = s.slot[j], s.low[j]
			i = j
		}
	}
	s.slot[i] = 0
	s.n--
	x.n--
}

// Len returns the number of handles.
func (x *Index) Len() int { return x.n }

// Bytes estimates the memory in use. It ignores the small directory, whose size depends on the hash function.
func (x *Index) Bytes() int { return x.n * 9 }
