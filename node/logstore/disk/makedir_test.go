package disk

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// TestNewDirectoriesSurvive checks that the identity survives power loss when Open had to create parent
// directories.
func TestNewDirectoriesSurvive(t *testing.T) {
	for _, created := range []string{"", "a", "a/b", "a/b/c"} {
		fs := vfs.NewCrashableMem()
		if created != "" {
			if err := MakeDir(fs, created); err != nil {
				t.Fatal(err)
			}
		}
		o := testOptions(fs, newAcks())
		o.Dir = "a/b/c"
		s, err := Open(o)
		if err != nil {
			t.Fatal(err)
		}
		if err := s.PutIdentity(Identity{ClusterID: "c", NodeID: 1}); err != nil {
			t.Fatal(err)
		}
		crashed := fs.CrashClone(vfs.CrashCloneCfg{})
		mustClose(t, s)
		o = testOptions(crashed, newAcks())
		o.Dir = "a/b/c"
		if s, err = Open(o); err != nil {
			t.Fatalf("existing directory %q: %v", created, err)
		}
		if id, ok := s.Identity(); !ok || id.NodeID != 1 {
			t.Errorf("existing directory %q: identity was lost", created)
		}
		mustClose(t, s)
	}
}
