package cli

import (
	"strings"
	"testing"
)

// A shell is offered what the cluster has, not files, but for what takes files.
func TestCompletion(t *testing.T) {
	env := serveFake(t, &fakeCluster{})
	const none, files, extensions = ":4", ":0", ":8"
	for line, want := range map[string]string{
		"lock show |inv":                      "inva " + none,
		"lock run |":                          "a " + none,
		"lock run x -- |":                     files,
		"shard transfer-leader 1 --to |":      "n1 n2 " + none,
		"shard transfer-leader |":             "0 1 " + none,
		"session revoke |":                    "7f2c910000000000000000000000beef payouts-17 " + none,
		"cluster status |":                    none,
		"server run --config |":               "yaml yml " + extensions,
		"lock show --endpoints 127.0.0.1:1 |": none,
	} {
		words, begun, _ := strings.Cut(line, "|")
		s := run(t, env, append(append([]string{"__complete"}, strings.Fields(words)...), begun)...)
		if got := strings.Join(strings.Fields(s.out), " "); s.err != nil || got != want {
			t.Errorf("%s: got %q, %v, want %q", line, got, s.err, want)
		}
	}
}

// A second dev in the same folder is told that, not which port is taken.
func TestDevFolderInUse(t *testing.T) {
	dir := t.TempDir()
	release, err := holdFolder(dir)
	if err != nil {
		t.Fatal(err)
	}
	s := run(t, nil, "dev", "--data", dir, "--grpc", "127.0.0.1:1", "--http", "127.0.0.1:1")
	if s.err == nil || s.err.Err.Error() != dir+" is in use by another mortise dev" {
		t.Errorf("got %v", s.err)
	}
	release()
	if release, err = holdFolder(dir); err != nil {
		t.Errorf("afterwards: %v", err)
	} else {
		release()
	}
}
