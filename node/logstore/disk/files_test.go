package disk

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestVerifyReadsTheDisk(t *testing.T) {
	for name, c := range map[string]struct {
		pattern string
		change  func(path string) error
		want    string // in the error
	}{
		"deleted log":        {"*.log", os.Remove, ""},
		"deleted table":      {"*.sst", os.Remove, ErrFileLost.Error()},
		"deleted lock":       {"LOCK", os.Remove, ErrFileLost.Error()},
		"truncated manifest": {"MANIFEST-*", func(p string) error { return os.Truncate(p, 1) }, "truncated"},
		"replaced watermark": {liveWatermarkFile, func(p string) error {
			return errors.Join(os.WriteFile(p+".new", encodeWatermark(0), 0o600), os.Rename(p+".new", p))
		}, "replaced"},
		"damaged table": {"*.sst", func(p string) error {
			b, err := os.ReadFile(p)
			b[10] ^= 1
			return errors.Join(err, os.WriteFile(p, b, 0o600))
		}, "is damaged"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			// A failed store can still create a file after Close.
			defer eventually(t, "the directory is removed", func() bool { return os.RemoveAll(dir) == nil })
			s, err := Open(Options{Dir: dir})
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = s.Close() }()
			// The second call records the files that the first has flushed.
			err = errors.Join(s.PutMeta("a", []byte("b")), s.Verify(t.Context()), s.Verify(t.Context()))
			paths, _ := filepath.Glob(filepath.Join(dir, c.pattern))
			for _, p := range paths {
				err = errors.Join(err, c.change(p))
			}
			if err != nil || len(paths) == 0 {
				t.Fatal(paths, err)
			}
			if err := s.Verify(t.Context()); (err == nil) != (c.want == "") ||
				err != nil && !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}
