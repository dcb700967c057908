package snapshot

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/mortise-lock/mortise/shard"
)

// Reader reads the content of a snapshot that was verified when opened. It is not safe for concurrent use.
type Reader struct {
	Shard shard.ID
	Index uint64
	// Size is the file size in bytes, including the header and trailer.
	Size int64

	name    string
	file    vfs.File
	content *io.SectionReader
}

// Open checks a whole file and opens it. A file that is damaged or missing is
// an error that wraps ErrDamaged (a missing one also wraps
// fs.ErrNotExist).
func (f *Dir) Open(name string) (*Reader, error) {
	if err := CheckName(name); err != nil {
		return nil, err
	}
	return f.open(name)
}

func (f *Dir) open(name string) (*Reader, error) {
	file, size, err := f.openFile(name)
	if err != nil {
		return nil, err
	}
	r := &Reader{Size: size, name: name, file: file}
	if err := r.verify(); err != nil {
		_ = file.Close()
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	r.content = io.NewSectionReader(file, headerLen, size-headerLen-trailerLen)
	return r, nil
}

func (f *Dir) openFile(name string) (vfs.File, int64, error) {
	file, err := f.fs.Open(f.path(name), vfs.SequentialReadsOption)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, 0, fmt.Errorf("%w: %s is missing: %w", ErrDamaged, name, err)
	}
	if err != nil {
		return nil, 0, fmt.Errorf("snapshot %s: %w", name, err)
	}
	st, err := file.Stat()
	if err != nil {
		_ = file.Close()
		return nil, 0, fmt.Errorf("snapshot %s: %w", name, err)
	}
	return file, st.Size(), nil
}

// verify reads the whole file, checks its framing and checksum, and sets Shard and Index.
func (r *Reader) verify() error {
	if r.Size < headerLen+trailerLen {
		return fmt.Errorf("%w: file has only %d bytes", ErrDamaged, r.Size)
	}
	var h [headerLen]byte
	if _, err := r.file.ReadAt(h[:], 0); err != nil {
		return err
	}
	if string(h[:len(magic)]) != magic {
		return fmt.Errorf("%w: bad magic number", ErrDamaged)
	}
	sum := crc32.New(castagnoli)
	buf := make([]byte, min(r.Size, 64<<10))
	if _, err := io.CopyBuffer(sum, io.NewSectionReader(r.file, 0, r.Size-4), buf); err != nil {
		return err
	}
	var t [trailerLen]byte
	if _, err := r.file.ReadAt(t[:], r.Size-trailerLen); err != nil {
		return err
	}
	if binary.LittleEndian.Uint32(t[8:]) != sum.Sum32() {
		return fmt.Errorf("%w: checksum mismatch", ErrDamaged)
	}
	// The checksum is valid, so an unknown format is not corruption.
	if v := h[len(magic)]; v != format {
		return fmt.Errorf("%w: got format %d, want %d", ErrNewer, v, format)
	}
	if n := binary.LittleEndian.Uint64(t[:]); n != uint64(r.Size-headerLen-trailerLen) {
		return fmt.Errorf("%w: trailer declares %d bytes, found %d", ErrDamaged, n, r.Size-headerLen-trailerLen)
	}
	r.Shard = shard.ID(binary.LittleEndian.Uint32(h[12:]))
	r.Index = binary.LittleEndian.Uint64(h[16:])
	return nil
}

// Read implements io.Reader.
func (r *Reader) Read(p []byte) (int, error) {
	n, err := r.content.Read(p)
	if err != nil && err != io.EOF {
		err = fmt.Errorf("snapshot %s: %w", r.name, err)
	}
	return n, err
}

// Close closes the file.
func (r *Reader) Close() error { return r.file.Close() }

// File reads the raw bytes of a committed file, for sending to a peer.
type File struct {
	*io.SectionReader
	file vfs.File
}

// OpenFile checks a whole file, as Open does, and opens it with its header and
// trailer.
func (f *Dir) OpenFile(name string) (*File, error) {
	r, err := f.Open(name)
	if err != nil {
		return nil, err
	}
	return &File{io.NewSectionReader(r.file, 0, r.Size), r.file}, nil
}

// Close closes the file.
func (f *File) Close() error { return f.file.Close() }
