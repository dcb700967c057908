package config

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

var testKey = strings.Repeat("0f", 32)

// loadText loads a node's configuration that ends with the given text, in the current directory.
func loadText(t *testing.T, text string, env ...string) (*Loaded, error) {
	t.Helper()
	save(t, "key", testKey)
	save(t, "node.yaml", "name: n1\ncluster_key_file: key\n"+text)
	return Load(Sources{File: "node.yaml", Env: env})
}

func save(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestVariationsEqualTheCleanInput(t *testing.T) {
	t.Chdir(t.TempDir())
	save(t, "marked", "\ufeffPrimary "+testKey+"\r\n")
	if _, err := ReadKeyFile("marked"); err != nil {
		t.Error(err)
	}
	hash := "sha256:" + testKey
	for _, c := range []struct{ clean, text, variable string }{
		{"zone: a", "zone: a\n---\n", ""},
		{"zone: a", "zone: a\n...\n# end\n", ""},
		{"zone: a", "", "MORTISE_ZONE= a\r"},
		{`zone: "2030-01-31"`, "zone: 2030-01-31", ""},
		{"data_dir: /d", "", "MORTISE_DATA_DIR=/d\r"},
		{"insecure: true", "insecure: Yes", ""},
		{"insecure: true", `insecure: "true"`, ""},
		{"insecure: true", "", "MORTISE_INSECURE=on\r"},
		{"limits: {calls: 18}", `limits: {calls: "18"}`, ""},
		{"limits: {calls: 18}", "limits: {calls: 018}", ""},
		{"limits: {calls: 18}", "", "MORTISE_LIMITS_CALLS=18\r"},
		{"log: {level: debug, format: json}", "mode: Node\nlog: {level: DEBUG, format: JSON}", ""},
		{"lease_file: none", "lease_file: None", ""},
		{"auth: {superusers: [" + hash + "]}", "auth: {superusers: [' " + strings.ToUpper(hash) + "']}", ""},
	} {
		want, err := loadText(t, c.clean)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := loadText(t, c.text, c.variable); err != nil || !reflect.DeepEqual(got.Config, want.Config) {
			t.Errorf("%q %q: got %+v, %v", c.text, c.variable, got, err)
		}
	}
}

func TestAmbiguousInputNamesTheCause(t *testing.T) {
	t.Chdir(t.TempDir())
	save(t, "large", strings.Repeat("x", 64<<10+1))
	for _, c := range []struct{ text, variable, want string }{
		{"data_dir: ${STATE_DIRECTORY}", "", `node.yaml:3: data_dir has "${STATE_DIRECTORY}", which is not expanded`},
		{"data_dir: ~/mortise", "", `node.yaml:3: data_dir has "~", which is not expanded`},
		{"pid_file: /run/$USER/pid", "", `pid_file has "$USER"`},
		{"lease_file: '%S/lease'", "", `lease_file has "%S"`},
		{"lease_file: off", "", "use none"},
		{"", "MORTISE_DATA_DIR=/data/$(POD_NAME)", `MORTISE_DATA_DIR: data_dir has "$(POD_NAME)"`},
		{"", `MORTISE_DATA_DIR="/data"`, "data_dir is in quotes"},
		{"", "MORTISE_CLUSTER_KEY_FILE=~/key", `cluster_key_file has "~"`},
		{"auth: {superusers: ['${ADMIN}']}", "", `auth.superusers has "${ADMIN}"`},
		{"...\nzone: a\n", "", "after the end of the first YAML document"},
		{"---\nzone: [a\n", "", "after the end of the first YAML document"},
		{"---\n---\nzone: a\n", "", "second YAML document"},
		{"log:\n\tlevel: info", "", "line 4 has a tab or a no-break space"},
		{"zone:\u00a0a\nregion: r", "", "line 3 has a tab or a no-break space"},
		{"# caf\xe9\n", "", "line 3 is not UTF-8"},
		{"limits:\n  calls: 1,000", "", "without a fraction or separators"},
		{strings.Repeat("#", 1<<20), "", "larger than the limit of 1 MiB"},
		{"redis: {primaries: ['r:1'], password_file: large}", "", "larger than the limit of 64 KiB"},
	} {
		_, err := loadText(t, c.text, c.variable)
		if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%.40q %q: got %v, want only %s", c.text, c.variable, err, c.want)
		}
	}
}

// A node must find its data in a directory that has an unusual name.
func TestExistingPathsAreLiteral(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, dir := range []string{"${STATE}", "~/mortise", "data\r"} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		pid := filepath.Join(dir, "pid")
		if l, err := loadText(t, "", "MORTISE_DATA_DIR="+dir, "MORTISE_PID_FILE="+pid); err != nil || l.DataDir != dir {
			t.Errorf("%q: got %+v, %v", dir, l, err)
		}
	}
}

func TestRedisPasswordWithByteOrderMark(t *testing.T) {
	t.Chdir(t.TempDir())
	save(t, "password", "\ufeff p\xe9 \r\n")
	l, err := loadText(t, "redis: {primaries: ['r:1'], password_file: password}")
	if err != nil || l.RedisClient.Password != " p\xe9 " {
		t.Errorf("got %+v, %v", l, err)
	}
}
