//go:build unix

package sqltest

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

var useMySQL = flag.Bool("mysql", false, "test the MySQL dialect against MySQL instead of MariaDB")

// MySQLDialect is a MariaDB server or, with the test flag -mysql, a MySQL server. The zero value is ready for use.
type MySQLDialect struct {
	mariaDB MariaDB
	mySQL   MySQL
}

// IsMySQL reports whether the server is MySQL.
func (*MySQLDialect) IsMySQL() bool { return *useMySQL }

// Addr returns the host and port of the server, which accepts the user root without a password.
func (d *MySQLDialect) Addr(t testing.TB) string {
	if d.IsMySQL() {
		return d.mySQL.Addr(t)
	}
	return d.mariaDB.Addr(t)
}

// Stop ends the server, if it was started, and removes its files.
func (d *MySQLDialect) Stop() {
	d.mariaDB.Stop()
	d.mySQL.Stop()
}

// MySQL is a MySQL server with an empty database named test. The zero value is ready for use.
type MySQL struct{ server }

// Addr returns the host and port of the server, which accepts the user root without a password.
func (m *MySQL) Addr(t testing.TB) string {
	program := findMySQL(t)
	m.start(t, syscall.SIGKILL, "ready for connections", func() (*exec.Cmd, error) {
		// The server keeps the test's user, because an unprivileged user may be unable to read the checkout.
		command := func(args ...string) *exec.Cmd {
			return exec.Command(program, append([]string{"--no-defaults", "--user=root",
				"--datadir=" + filepath.Join(m.dir, "data"), "--innodb-buffer-pool-size=64M",
				"--innodb-redo-log-capacity=32M", "--innodb-flush-log-at-trx-commit=0", "--skip-log-bin"}, args...)...)
		}
		script := filepath.Join(m.dir, "init.sql")
		err := os.WriteFile(script, []byte("CREATE DATABASE test;\n"), 0o600)
		out, initErr := command("--initialize-insecure", "--init-file="+script).CombinedOutput()
		if err := errors.Join(err, initErr); err != nil {
			return nil, fmt.Errorf("mysqld --initialize-insecure: %w: %s", err, out)
		}
		return command("--socket="+filepath.Join(m.dir, "socket"), "--bind-address=127.0.0.1", "--port="+m.port,
			"--mysqlx=OFF"), nil
	})
	return "127.0.0.1:" + m.port
}

// findMySQL returns the server that make has installed in the checkout. Debian's mysqld is MariaDB.
func findMySQL(t testing.TB) string {
	goMod, err := exec.Command("go", "env", "GOMOD").Output()
	if err != nil {
		t.Fatal(err)
	}
	root := filepath.Dir(strings.TrimSpace(string(goMod)))
	program, err := exec.LookPath(filepath.Join(root, ".cache/mysql/bin/mysqld"))
	if err != nil {
		t.Skipf("install micromamba and run `make tools` to enable: %v", err)
	}
	return program
}
