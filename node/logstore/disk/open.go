package disk

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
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
	// Pebble keeps at least two memtables resident, and the log is read only at a start.
	defaultMemTableSize = 16 << 20
	cacheSize           = 8 << 20
	// fullSizeMemory is the Options.MemoryLimit below which those two sizes shrink in proportion.
	fullSizeMemory = 512 << 20
	// defaultLowSpace leaves enough space for the WALs and flushes of two memtables.
	defaultLowSpace      = 256 << 20
	defaultSlowThreshold = 500 * time.Millisecond
	// defaultStallThreshold is well above the sync latency of a busy disk, about 100 ms.
	defaultStallThreshold    = 2 * time.Second
	defaultWatermarkInterval = 10 * time.Second
	// defaultStallTimeout exceeds the 30 s that a controller reset or a network disk failover can take.
	defaultStallTimeout = time.Minute
	// maxBatchBytes caps the size of a batch. A batch larger than half a memtable would make Pebble start a
	// new memtable and WAL.
	maxBatchBytes = 4 << 20
)

// Errors wrapped by Open and by store failures, in addition to logstore.ErrCorrupt.
var (
	// ErrInUse: another process holds the directory.
	ErrInUse = errors.New("data directory is in use by another process")
	// ErrNotWritable: permissions or a read-only file system.
	ErrNotWritable = errors.New("data directory is not writable")
	// ErrNewer: written by a newer version of this program.
	ErrNewer = errors.New("data directory was written by a newer version")
	// ErrForeign: the directory belongs to another node, cluster or program.
	ErrForeign = errors.New("data directory belongs to another node, cluster or program")
	// ErrNoSpace: the disk is full.
	ErrNoSpace = errors.New("no space left on the disk of the data directory")
	// ErrStalled: a file operation exceeded Options.StallTimeout.
	ErrStalled = errors.New("disk stall timeout exceeded")
)

// Options configures Open.
type Options struct {
	// Dir is the data directory. It and any missing parents are created with mode 0700.
	Dir string
	// FS defaults to vfs.Default.
	FS vfs.FS
	// Logger defaults to discarding all output.
	Logger *slog.Logger
	// OnSynced receives durable appends in submission order. It runs on the writer goroutine, so blocking
	// delays later writes. Appends without NeedSync are reported with the next sync.
	OnSynced func([]logstore.Append)
	// ObserveSync, if set, receives the latency of each synced batch. It must not block.
	ObserveSync func(time.Duration)
	// OnFatal is called at most once, when the store fails, and should exit the process. It may run with
	// Pebble's locks held, so it must call no Store method except Failed. If nil, the failure is only logged.
	OnFatal func(error)
	// SlowThreshold is the latency from which a file operation counts in Stats.SlowOps. Default 500 ms.
	SlowThreshold time.Duration
	// OnStall is called several times per second while an operation has been in flight for StallThreshold
	// (default 2 s), and with the zero Stall when that ends. It is called from one goroutine and must not
	// block.
	OnStall        func(Stall)
	StallThreshold time.Duration
	// WatermarkInterval is the interval at which the store rewrites its watermark to detect a disk failure.
	// Default 10 s.
	WatermarkInterval time.Duration
	// StallTimeout is the duration of a file operation at which the store fails. Default 60 s.
	StallTimeout time.Duration
	// MemTableSize is Pebble's memtable size in bytes. Default 16 MiB.
	MemTableSize int
	// MemoryLimit, if set, is the memory of the process in bytes. It lowers the default sizes of the memtables and the
	// cache so that they take at most about a seventh of it.
	MemoryLimit uint64
	// LowSpace is the threshold of LowOnSpace in bytes. Default 256 MiB.
	LowSpace uint64
}

// scaled returns a default size under o.MemoryLimit.
func (o *Options) scaled(size, least int) int {
	if o.MemoryLimit == 0 || o.MemoryLimit >= fullSizeMemory {
		return size
	}
	return max(int(uint64(size)*o.MemoryLimit/fullSizeMemory), least)
}

// Store implements logstore.Store. All methods are safe for concurrent use,
// except that Load must have returned before the first Submit.
type Store struct {
	opts     Options
	timed    vfs.FS // Options.FS with stall detection
	tracked  *trackingFS
	stalls   *stallDetector
	fs       vfs.FS // Options.FS with stall detection and fail-stop on write errors
	lock     *pebble.Lock
	db       *pebble.DB
	log      *slog.Logger
	identity *Identity // nil when the directory is new

	// shards is built by Load and then owned by the writer goroutine.
	shards map[shard.ID]*replica
	tombs  tombstones
	seq    uint64 // sequence number of the last batch; owned by the writer goroutine
	loaded atomic.Bool

	mu      sync.Mutex
	wake    sync.Cond // wakes the writer after a Submit, a Close or a failure
	queue   []logstore.Append
	closing bool

	writerDone chan struct{}

	// closeMu is read-locked to use Pebble outside the writer goroutine. Close write-locks it permanently.
	closeMu sync.RWMutex

	failure failure
	syncs   syncHistory
	marks   watermarks
	wal     walWriter
	usage   usageCache
}

var _ logstore.Store = (*Store)(nil)

// Open opens or creates the store in a directory and locks it.
func Open(o Options) (*Store, error) {
	if o.Dir == "" {
		return nil, errors.New("disk: Options.Dir is required")
	}
	if o.FS == nil {
		o.FS = vfs.Default
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	o.SlowThreshold = cmp.Or(o.SlowThreshold, defaultSlowThreshold)
	o.StallThreshold = cmp.Or(o.StallThreshold, defaultStallThreshold)
	o.WatermarkInterval = cmp.Or(o.WatermarkInterval, defaultWatermarkInterval)
	o.StallTimeout = cmp.Or(o.StallTimeout, defaultStallTimeout)
	o.MemTableSize = cmp.Or(o.MemTableSize, o.scaled(defaultMemTableSize, 2*maxBatchBytes))
	o.LowSpace = cmp.Or(o.LowSpace, defaultLowSpace)
	s := &Store{opts: o, log: o.Logger, shards: map[shard.ID]*replica{},
		writerDone: make(chan struct{})}
	s.wake.L = &s.mu
	s.marks.requests = make(chan struct{}, 1)
	s.failure.done = make(chan struct{})
	s.stalls = newStallDetector(&o, s.fail)
	s.tracked = &trackingFS{FS: o.FS, files: map[string]*fileState{}}
	s.timed = timedFS{s.tracked, s.stalls, nil}
	s.fs = timedFS{s.tracked, s.stalls, s.fail}
	go s.stalls.run()
	err := s.guard(s.open)
	if err == nil {
		// From here on failures go to OnFatal.
		s.failure.opened.Store(true)
		err = s.Failed()
	}
	if err != nil {
		s.release()
		return nil, s.annotate(err)
	}
	s.startWatermarks()
	go s.runWriter()
	return s, nil
}

// open locks, verifies and opens the directory. It must be called through Store.guard, because any step can
// block forever on a failed disk.
func (s *Store) open() error {
	o := &s.opts
	if err := MakeDir(s.timed, o.Dir); err != nil {
		return err
	}
	var err error
	s.lock, err = pebble.LockDirectory(o.Dir, s.fs)
	if err != nil {
		// Pebble exports no error value for a lock held within the process.
		if errors.Is(err, syscall.EAGAIN) || err.Error() == "lock held by current process" {
			return fmt.Errorf("%w (%w)", ErrInUse, err)
		}
		return err
	}
	if err := s.Track(o.Dir, ".sst", "LOCK", "marker."); err != nil {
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
		return fmt.Errorf("%w: Pebble format %d, newest supported is %d",
			ErrNewer, d.FormatMajorVersion, pebble.FormatNewest)
	}
	if !d.Exists && used {
		return fmt.Errorf("%w: the database is missing, but its watermark file exists", logstore.ErrCorrupt)
	}
	if err := s.checkWAL(used); err != nil {
		return err
	}
	if err := s.openPebble(); err != nil {
		return markCorrupt(err)
	}
	created, err := s.checkFormat(d.Exists)
	if err != nil {
		return err
	}
	if created {
		// Pebble creates its first WAL before upgrading to the requested format, so corruption of that WAL
		// would go undetected. Reopen to start a WAL in the new format.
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
	s.refreshUsage()
	if err := s.checkWatermark(mark); err != nil {
		return err
	}
	return s.openLiveWatermark()
}

func (s *Store) openPebble() (err error) {
	o := &pebble.Options{
		FS:   s.fs,
		Lock: s.lock,
		// The default format mistakes WAL corruption for a torn write and silently drops synced data. The
		// format is named because Pebble upgrades a directory on opening it: FormatNewest would prevent a roll-back.
		FormatMajorVersion:          pebble.FormatValueSeparation,
		MemTableSize:                uint64(s.opts.MemTableSize),
		MemTableStopWritesThreshold: 4,
		L0CompactionThreshold:       4,
		L0CompactionFileThreshold:   500,
		L0StopWritesThreshold:       32,
		LBaseMaxBytes:               64 << 20,
		MaxOpenFiles:                500,
		CacheSize:                   int64(s.opts.scaled(cacheSize, 1<<20)),
		CompactionConcurrencyRange:  func() (int, int) { return 1, 1 },
		BytesPerSync:                512 << 10,
		MaxManifestFileSize:         128 << 20,
		Logger:                      pebbleLogger{s},
		EventListener: &pebble.EventListener{
			BackgroundError: func(err error) { s.onBackgroundError(err) },
			DataCorruption: func(i pebble.DataCorruptionInfo) {
				s.fail(fmt.Errorf("%w: file %s: %w", logstore.ErrCorrupt, i.Path, i.Details))
			},
			FlushEnd: func(i pebble.FlushInfo) {
				if i.Err == nil {
					s.marks.request()
				}
			},
			WriteStallBegin: func(i pebble.WriteStallBeginInfo) {
				s.log.Warn("log store write stall; waiting for flushes or compactions", "reason", i.Reason)
			},
		},
	}
	o.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionNone })
	s.db, err = pebble.Open(s.opts.Dir, o)
	return err
}

// release frees the resources of a failed Open.
func (s *Store) release() {
	s.stalls.close()
	if s.Failed() != nil {
		return // Pebble may be blocked with its locks held
	}
	if s.db != nil {
		_ = s.db.Close()
	}
	if s.lock != nil {
		_ = s.lock.Close()
	}
}

// annotate prefixes err with the directory and appends a remedy. It leaves the store's failure unchanged if
// that is already annotated.
func (s *Store) annotate(err error) error {
	dir := s.opts.Dir
	if err == nil || s.failure.annotated.Load() && errors.Is(err, s.Failed()) {
		return err
	}
	switch {
	case errors.Is(err, ErrInUse):
		return fmt.Errorf("%s: %w: stop the other process, or use a separate directory for each node", dir, err)
	case errors.Is(err, ErrNewer):
		return fmt.Errorf("%s: %w: run that version or a newer one, or use an empty directory to join as a new node",
			dir, err)
	case errors.Is(err, ErrForeign):
		return fmt.Errorf("%s: %w: use this node's directory, or an empty one to join as a new node", dir, err)
	case errors.Is(err, logstore.ErrCorrupt):
		return fmt.Errorf("%s: %w: do not restart the node with this data; move the directory away and join "+
			"as a new node, and keep the directory until the cluster is healthy", dir, err)
	case errors.Is(err, ErrFileLost):
		return fmt.Errorf("%s: %w: if the volume or the files were only moved, put them back; then restart the node",
			dir, err)
	case vfs.IsNoSpaceError(err):
		return fmt.Errorf("%s: %w: free some space and restart the node: %w", dir, ErrNoSpace, err)
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.EROFS):
		return fmt.Errorf("%s: %w: grant this process write access: %w", dir, ErrNotWritable, err)
	}
	return fmt.Errorf("%s: %w", dir, err)
}
