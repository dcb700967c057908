package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/shard"
)

// Defaults and limits.
const (
	defaultMemTableSize = 64 << 20
	// defaultLowSpace is what must stay free: two memtables of WAL and their
	// flushes.
	defaultLowSpace = 256 << 20
	defaultSlowDisk = 500 * time.Millisecond
	// defaultStallAfter: a sync takes milliseconds, and a tenth of a second when
	// a disk is busy.
	defaultStallAfter = 2 * time.Second
	defaultProbeEvery = 10 * time.Second
	// defaultGiveUpAfter is beyond what controllers and network disks take to
	// recover, which is up to half a minute.
	defaultGiveUpAfter = time.Minute
	// maxBatchBytes caps a batch. Above half a memtable Pebble would have to
	// rotate memtable and WAL for it.
	maxBatchBytes = 4 << 20
)

// Errors of Open, beside those that wrap logstore.ErrCorrupt.
var (
	// ErrInUse: another process holds the directory.
	ErrInUse = errors.New("data directory is in use by another process")
	// ErrNotWritable: permissions or a read-only file system.
	ErrNotWritable = errors.New("data directory is not writable")
	// ErrNewer: written by a newer version of this program.
	ErrNewer = errors.New("data directory was written by a newer version")
	// ErrForeign: the directory holds something else, or belongs to another
	// cluster or node.
	ErrForeign = errors.New("data directory belongs to something else")
	// ErrNoSpace: the disk is full.
	ErrNoSpace = errors.New("no space left on the disk of the data directory")
	// ErrStalled: the disk did not answer for Options.GiveUpAfter.
	ErrStalled = errors.New("the disk of the data directory does not answer")
)

// Options of Open.
type Options struct {
	// Dir is created when missing, and so are the folders above it, all with the
	// permissions 0700; those that exist are left as they are.
	Dir string
	// FS is nil for the operating system's.
	FS vfs.FS
	// Logger is nil for none.
	Logger *slog.Logger
	// OnSynced gets steps that became durable, in the order of submission, from
	// one goroutine. It must not block for long: the next acknowledgements wait.
	// Steps without NeedSync come along with the next ones that have it.
	OnSynced func([]logstore.Append)
	// ObserveSync, if set, receives the latency of each synced batch. It must not block.
	ObserveSync func(time.Duration)
	// OnFatal is called at most once, with the reason why nothing will ever be
	// acknowledged again. It may be called from within Pebble with its locks
	// held: it must not call the store, except Failed, and should end the process.
	// Default: log and go on, with a dead store.
	OnFatal func(error)
	// SlowDisk is how long an operation on a file takes at least to be counted as
	// slow; 500 ms when 0.
	SlowDisk time.Duration
	// OnStall is told of an operation that has taken StallAfter (2 s when 0) or
	// longer, several times a second as long as it lasts, and of its end by a
	// Stall of no length. It is called from one goroutine and must not block.
	OnStall    func(Stall)
	StallAfter time.Duration
	// ProbeEvery is how long the log may go without a sync before the watermark is
	// written again, to find out whether the disk still answers; 10 s when 0.
	ProbeEvery time.Duration
	// GiveUpAfter is how long an operation may take before the store fails; 60 s
	// when 0.
	GiveUpAfter time.Duration
	// MemTableSize in bytes, 64 MiB when 0. Tests on memory file systems want it
	// small.
	MemTableSize int
	// LowSpace is how many free bytes LowOnSpace demands; 256 MiB when 0.
	LowSpace uint64
}

// Store implements logstore.Store. All methods are safe for concurrent use,
// except that Load must have returned before the first Submit.
type Store struct {
	opts     Options
	timed    vfs.FS // that of Options, with patience
	patience *patience
	fs       vfs.FS // timed, and watched for errors
	lock     *pebble.Lock
	db       *pebble.DB
	log      *slog.Logger
	identity *Identity // nil when the directory is new

	// shards is what the writer knows about each replica; built by Load.
	shards map[shard.ID]*replica
	tombs  tombstones
	format uint64 // of what is stored; the writer's, after Open
	loaded atomic.Bool

	mu      sync.Mutex
	wake    sync.Cond // queue, closing, failed
	queue   []queued
	closing bool

	writerDone chan struct{}

	// dbGone is locked once Pebble is closed; whoever reads from it outside the
	// writer holds it shared.
	dbGone sync.RWMutex

	failure failure
	stats   stats
	marks   watermarks
	wal     walWriter
	sizes   sizes
}

var _ logstore.Store = (*Store)(nil)

// Open opens or creates the store in a directory and locks it.
func Open(o Options) (*Store, error) {
	if o.Dir == "" {
		return nil, errors.New("disk: Options.Dir is empty: name the data directory")
	}
	if o.FS == nil {
		o.FS = vfs.Default
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.SlowDisk == 0 {
		o.SlowDisk = defaultSlowDisk
	}
	if o.StallAfter == 0 {
		o.StallAfter = defaultStallAfter
	}
	if o.ProbeEvery == 0 {
		o.ProbeEvery = defaultProbeEvery
	}
	if o.GiveUpAfter == 0 {
		o.GiveUpAfter = defaultGiveUpAfter
	}
	if o.MemTableSize == 0 {
		o.MemTableSize = defaultMemTableSize
	}
	if o.LowSpace == 0 {
		o.LowSpace = defaultLowSpace
	}
	s := &Store{opts: o, log: o.Logger, shards: map[shard.ID]*replica{},
		writerDone: make(chan struct{})}
	s.wake.L = &s.mu
	s.marks.asked = make(chan struct{}, 1)
	s.stats.start = time.Now()
	s.failure.happened = make(chan struct{})
	s.patience = newPatience(&o, s.fail)
	s.timed = timedFS{o.FS, s.patience}
	s.fs = watchFS{s.timed, s.fail}
	go s.patience.watch()
	err := s.guard(s.open)
	if err == nil {
		// From here on failures go to OnFatal.
		s.failure.opened.Store(true)
		err = s.Failed()
	}
	if err != nil {
		s.release()
		return nil, s.explain(err)
	}
	s.startWatermarks()
	go s.write()
	return s, nil
}

// open runs within guard: nothing below must wait for a disk without end.
func (s *Store) open() error {
	o := &s.opts
	if err := makeDir(s.timed, o.Dir); err != nil {
		return err
	}
	var err error
	if s.lock, err = pebble.LockDirectory(o.Dir, s.fs); err != nil {
		if errors.Is(err, syscall.EAGAIN) || err.Error() == "lock held by current process" {
			return fmt.Errorf("%w (%w)", ErrInUse, err)
		}
		return err
	}
	mark, used, err := s.readWatermarks()
	if err != nil {
		return err
	}
	d, err := pebble.Peek(o.Dir, s.fs)
	if err != nil {
		return err
	}
	if d.Exists && d.FormatMajorVersion > pebble.FormatNewest {
		return fmt.Errorf("%w: storage format %d, this program knows up to %d", ErrNewer, d.FormatMajorVersion, pebble.FormatNewest)
	}
	if !d.Exists && used {
		return fmt.Errorf("%w: the log is gone, but a watermark file shows that there was one", logstore.ErrCorrupt)
	}
	if err := s.checkWAL(used); err != nil {
		return err
	}
	if err := s.openPebble(); err != nil {
		if pebble.IsCorruptionError(err) {
			return fmt.Errorf("%w: %w", logstore.ErrCorrupt, err)
		}
		return err
	}
	made, err := s.checkFormat(d.Exists)
	if err != nil {
		return err
	}
	if made {
		// Pebble begins the first WAL before it raises the format to the one asked
		// for: that WAL could be damaged unnoticed. The next one is as wanted.
		err := s.db.Close()
		s.db = nil
		if err != nil {
			return err
		}
		if err := s.openPebble(); err != nil {
			return err
		}
	}
	if err := s.loadIdentity(); err != nil {
		return err
	}
	s.measure()
	if err := s.checkWatermark(mark); err != nil {
		return err
	}
	return s.openLiveWatermark()
}

// openPebble opens Pebble's part.
func (s *Store) openPebble() (err error) {
	o := &pebble.Options{
		FS:   s.fs,
		Lock: s.lock,
		// The default is the oldest format, which takes a damaged WAL for a torn
		// one and silently forgets synced writes.
		FormatMajorVersion:          pebble.FormatNewest,
		MemTableSize:                uint64(s.opts.MemTableSize),
		MemTableStopWritesThreshold: 4,
		L0CompactionThreshold:       4,
		L0CompactionFileThreshold:   500,
		L0StopWritesThreshold:       32,
		LBaseMaxBytes:               64 << 20,
		MaxOpenFiles:                500,
		CacheSize:                   32 << 20,
		CompactionConcurrencyRange:  func() (int, int) { return 1, 1 },
		BytesPerSync:                512 << 10,
		MaxManifestFileSize:         128 << 20,
		Logger:                      pebbleLogger{s},
		EventListener: &pebble.EventListener{
			BackgroundError: func(err error) { s.background(err) },
			DataCorruption: func(i pebble.DataCorruptionInfo) {
				s.fail(fmt.Errorf("%w: file %s: %w", logstore.ErrCorrupt, i.Path, i.Details))
			},
			FlushEnd: func(i pebble.FlushInfo) {
				if i.Err == nil {
					s.marks.request()
				}
			},
			WriteStallBegin: func(i pebble.WriteStallBeginInfo) {
				s.stats.stalls.Add(1)
				s.log.Warn("log store stalls writes until its background work catches up", "reason", i.Reason)
			},
		},
	}
	o.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionNone })
	s.db, err = pebble.Open(s.opts.Dir, o)
	return err
}

// release frees what Open took, after a failed Open.
func (s *Store) release() {
	s.patience.close()
	if s.Failed() != nil {
		return // it cannot be closed safely
	}
	if s.db != nil {
		_ = s.db.Close()
	}
	if s.lock != nil {
		_ = s.lock.Close()
	}
}

// explain names the directory and what to do.
func (s *Store) explain(err error) error {
	dir := s.opts.Dir
	if err == nil || strings.HasPrefix(err.Error(), dir+": ") {
		return err
	}
	switch {
	case errors.Is(err, ErrInUse):
		return fmt.Errorf("%s: %w: stop the other process, or give each node a directory of its own", dir, err)
	case errors.Is(err, ErrNewer):
		return fmt.Errorf("%s: %w: run that version or a newer one, or give an empty directory to join as a new node", dir, err)
	case errors.Is(err, ErrForeign):
		return fmt.Errorf("%s: %w: give the directory of this node, or an empty one to join as a new node", dir, err)
	case errors.Is(err, logstore.ErrCorrupt):
		return fmt.Errorf("%s: %w: do not start this node on it again: move the directory away and let the node join as a new one", dir, err)
	case vfs.IsNoSpaceError(err):
		return fmt.Errorf("%s: %w: free some space and start again: %w", dir, ErrNoSpace, err)
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.EROFS):
		return fmt.Errorf("%s: %w: give the user of this process the rights to write there: %w", dir, ErrNotWritable, err)
	}
	return fmt.Errorf("%s: %w", dir, err)
}
