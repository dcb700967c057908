package devcmd

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

func TestRunsWithConfig(t *testing.T) {
	dir := t.TempDir()
	file, other := filepath.Join(dir, "config.yaml"), filepath.Join(dir, "other")
	if err := errors.Join(os.WriteFile(file, nil, 0o600), os.Mkdir(other, 0o700),
		os.WriteFile(filepath.Join(other, "config.yaml"), nil, 0o600),
		os.Symlink(dir, filepath.Join(other, "link"))); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		dir, arg string
		want     bool
	}{
		{other, file, true},
		{dir, "config.yaml", true},
		{dir, "--config=./config.yaml", true},
		{other, "../config.yaml", true},
		{dir, filepath.Join(other, "link", "config.yaml"), true},
		{other, "config.yaml", false},
		{dir, file + ".old", false},
	} {
		cmd := exec.Command("sh", "-c", "echo; read line", c.arg)
		cmd.Dir = c.dir
		in, inErr := cmd.StdinPipe()
		out, outErr := cmd.StdoutPipe()
		if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
			t.Fatal(err)
		}
		out.Read(make([]byte, 1)) // the command line may be empty until the shell runs
		if got := runsWithConfig(cmd.Process.Pid, file); got != c.want {
			t.Errorf("%s in %s: got %v, want %v", c.arg, c.dir, got, c.want)
		}
		in.Close()
		cmd.Wait()
	}
}
