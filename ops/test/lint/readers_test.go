package lint

import (
	"go/token"
	"slices"
	"strings"
	"testing"
)

// inputDirs have the code that reads what people save or type.
var inputDirs = []string{
	"ops/internal/certauth/", "ops/internal/cli/", "ops/internal/config/", "ops/internal/servertls/",
	"ops/internal/teamfile/", "proto/", "sdk/",
}

// rawReaders maps the functions that ignore byte order marks, limits or usual spellings to the alternative.
var rawReaders = map[string]string{
	"os.ReadFile":                "textfile.ReadFile",
	"os.Open":                    "textfile.ReadFile",
	"io/fs.ReadFile":             "textfile.ReadFile",
	"io.ReadAll":                 "textfile.Read",
	"crypto/tls.LoadX509KeyPair": "pki.ReadFile",
	"strconv.ParseBool":          "textfile.Bool",
	"time.ParseDuration":         "textfile.Duration",
}

// otherInput maps the files that may use a raw reader to what they read with it.
var otherInput = map[string]string{
	"ops/internal/cli/devcmd/dev_process.go":           "PID files and /proc",
	"ops/internal/cli/devcmd/dev_supervise.go":         "the logs of its servers",
	"ops/internal/cli/servercmd/key.go":                "a directory, to lock it",
	"ops/internal/cli/servercmd/server_init_marker.go": "a response of the Kubernetes API",
	"ops/internal/config/reference/main.go":            "Go source",
	"proto/textfile/textfile.go":                       "all text files",
	"proto/textfile/values.go":                         "all durations",
}

func TestInputIsReadThroughTextfile(t *testing.T) {
	used := map[string]bool{}
	for _, f := range goFiles(t) {
		if f.test || !slices.ContainsFunc(inputDirs, func(dir string) bool { return strings.HasPrefix(f.path, dir) }) {
			continue
		}
		f.uses(func(name string, pos token.Pos) {
			instead, raw := rawReaders[name]
			used[f.path] = used[f.path] || raw
			if raw && otherInput[f.path] == "" {
				t.Errorf("%s: use %s instead of %s", position(pos), instead, name)
			}
		})
	}
	for path := range otherInput {
		if !used[path] {
			t.Errorf("otherInput lists %s, which uses no raw reader", path)
		}
	}
}
