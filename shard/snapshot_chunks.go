package shard

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
)

// chunkReader reads a snapshot's framing and verifies its checksums.
type chunkReader struct {
	r   io.Reader
	crc uint32
	buf []byte
}

// read fills b. It reports a short read as ErrCorrupt.
func (k *chunkReader) read(b []byte) error {
	if _, err := io.ReadFull(k.r, b); err != nil {
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return fmt.Errorf("%w: unexpected end of input", ErrCorrupt)
		}
		return err
	}
	return nil
}

func (k *chunkReader) head() error {
	b := make([]byte, len(snapshotMagic)+4)
	if err := k.read(b); err != nil {
		return err
	}
	if string(b[:len(snapshotMagic)]) != snapshotMagic {
		return fmt.Errorf("%w: bad magic number", ErrCorrupt)
	}
	switch v := binary.LittleEndian.Uint32(b[len(snapshotMagic):]); {
	case v > snapshotFormat:
		return fmt.Errorf("%w: got format %d, want %d", ErrNewerFormat, v, snapshotFormat)
	case v < snapshotFormat:
		return fmt.Errorf("%w: unsupported format %d, want %d", ErrCorrupt, v, snapshotFormat)
	}
	k.crc = crc32.Checksum(b, castagnoli)
	return nil
}

// chunk returns the next payload, or nil at the end.
func (k *chunkReader) chunk() ([]byte, error) {
	var head [8]byte
	if err := k.read(head[:]); err != nil {
		return nil, err
	}
	n, sum := binary.LittleEndian.Uint32(head[:]), binary.LittleEndian.Uint32(head[4:])
	if n == 0 {
		if crc32.Update(k.crc, castagnoli, head[:4]) != sum {
			return nil, fmt.Errorf("%w: overall checksum mismatch", ErrCorrupt)
		}
		switch extra, err := io.ReadFull(k.r, head[:1]); {
		case extra > 0:
			return nil, fmt.Errorf("%w: trailing bytes", ErrCorrupt)
		case !errors.Is(err, io.EOF):
			return nil, err
		}
		return nil, nil
	}
	if n > maxChunk {
		return nil, fmt.Errorf("%w: chunk of %d bytes is too large", ErrCorrupt, n)
	}
	k.buf = slices.Grow(k.buf[:0], int(n))[:n]
	if err := k.read(k.buf); err != nil {
		return nil, err
	}
	if crc32.Checksum(k.buf, castagnoli) != sum {
		return nil, fmt.Errorf("%w: chunk checksum mismatch", ErrCorrupt)
	}
	k.crc = crc32.Update(crc32.Update(k.crc, castagnoli, head[:]), castagnoli, k.buf)
	return k.buf, nil
}

// chunkWriter frames encoded records as checksummed chunks. The first write error is sticky.
type chunkWriter struct {
	w   io.Writer
	c   coder
	n   int64
	crc uint32
	err error
}

func (k *chunkWriter) maybeFlush() {
	if len(k.c.out) >= chunkTarget {
		k.flush()
	}
}

func (k *chunkWriter) flush() {
	if len(k.c.out) == 0 {
		return
	}
	var head [8]byte
	binary.LittleEndian.PutUint32(head[:], uint32(len(k.c.out)))
	binary.LittleEndian.PutUint32(head[4:], crc32.Checksum(k.c.out, castagnoli))
	k.write(head[:])
	k.write(k.c.out)
	k.c.out = k.c.out[:0]
}

func (k *chunkWriter) write(b []byte) {
	if k.err != nil {
		return
	}
	n, err := k.w.Write(b)
	k.n += int64(n)
	if err == nil && n < len(b) {
		err = io.ErrShortWrite
	}
	k.err = err
	k.crc = crc32.Update(k.crc, castagnoli, b)
}
