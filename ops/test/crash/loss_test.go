//go:build system

package crash

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/mortise-lock/mortise/shard"
)

// loss measures the data that crashes destroyed, summed over all disks.
type loss struct {
	crashes int // that lost any data
	files   int // that lost at least one byte
	bytes   int // missing or changed after the crash
	entries int // lost from the tails of Raft logs
}

func (l loss) String() string {
	return fmt.Sprintf("%d lost data: %d bytes in %d files, %d log entries", l.crashes, l.bytes, l.files, l.entries)
}

// add accounts for the difference between lossless clones and crashed disks.
func (l *loss) add(lossless, disks []*vfs.MemFS) {
	before := *l
	for i, w := range lossless {
		l.compare(w, disks[i], "/")
		l.logs(w, disks[i])
	}
	if before != *l {
		l.crashes++
	}
}

func (l *loss) compare(lossless, left *vfs.MemFS, dir string) {
	names, err := lossless.List(dir)
	if err != nil {
		return
	}
	for _, name := range names {
		path := lossless.PathJoin(dir, name)
		st, err := lossless.Stat(path)
		if err != nil {
			continue
		}
		if st.IsDir() {
			l.compare(lossless, left, path)
			continue
		}
		a, b := content(lossless, path), content(left, path)
		lost := max(0, len(a)-len(b))
		for i := range min(len(a), len(b)) {
			if a[i] != b[i] {
				lost++
			}
		}
		l.bytes += lost
		if lost > 0 {
			l.files++
		}
	}
}

// content returns a file's bytes, or nil if it does not exist.
func content(fs *vfs.MemFS, path string) []byte {
	f, err := fs.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil || st.Size() == 0 {
		return nil
	}
	b := make([]byte, st.Size())
	n, _ := f.ReadAt(b, 0)
	return b[:n]
}

// logs counts lost Raft entries. It opens a clone of the crashed disk, because opening a store writes to it.
func (l *loss) logs(lossless, left *vfs.MemFS) {
	a, err := recoverNode(lossless)
	if err != nil {
		return
	}
	b, err := recoverNode(left.CrashClone(vfs.CrashCloneCfg{}))
	if err != nil {
		return
	}
	for id := range a.states {
		x, y := a.terms(id), b.terms(id)
		for index, term := range x {
			if y[index] != term && index > b.states[id].Base.Index {
				l.entries++
			}
		}
	}
}

// terms returns the term of each entry in a shard's log, by index.
func (r *recovered) terms(id shard.ID) map[uint64]uint64 {
	out := map[uint64]uint64{}
	for _, e := range r.states[id].Entries {
		out[e.GetIndex()] = e.GetTerm()
	}
	return out
}
