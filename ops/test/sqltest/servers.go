//go:build unix

package sqltest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
)

// Postgres is a PostgreSQL server. The zero value is ready for use.
type Postgres struct{ server }

// URL returns the connection URL of the server. It has a query, to which the caller may append parameters.
func (p *Postgres) URL(t testing.TB) string {
	p.use(t)
	return "postgres://test@127.0.0.1:" + p.port + "/postgres?sslmode=disable"
}

// Env returns the environment variables that point psql and drivers at the server.
func (p *Postgres) Env(t testing.TB) []string {
	bin := p.use(t)
	return []string{
		"PATH=" + bin + ":" + os.Getenv("PATH"),
		"PGHOST=127.0.0.1", "PGPORT=" + p.port, "PGUSER=test", "PGDATABASE=postgres",
	}
}

// use starts the server if necessary, and returns the directory of its programs.
func (p *Postgres) use(t testing.TB) (bin string) {
	bin = filepath.Dir(find(t, "initdb", "/usr/lib/postgresql/*/bin", "postgresql"))
	p.start(t, syscall.SIGINT, "ready to accept connections", func() (*exec.Cmd, error) {
		initdb := p.command(filepath.Join(bin, "initdb"), "-D", "data", "-U", "test", "-A", "trust", "--no-sync",
			"-E", "UTF8", "--locale=C")
		if out, err := initdb.CombinedOutput(); err != nil {
			return nil, fmt.Errorf("initdb: %w: %s", err, out)
		}
		return p.command(filepath.Join(bin, "postgres"), "-D", "data", "-p", p.port, "-k", p.dir,
			"-c", "listen_addresses=127.0.0.1", "-c", "fsync=off", "-c", "shared_buffers=16MB"), nil
	})
	return bin
}

// MariaDB is a MariaDB server with an empty database named test. The zero value is ready for use.
type MariaDB struct{ server }

// Addr returns the host and port of the server, which accepts any user name.
func (m *MariaDB) Addr(t testing.TB) string {
	program := find(t, "mariadbd", "/usr/sbin", "mariadb-server-core")
	m.start(t, syscall.SIGKILL, "ready for connections", func() (*exec.Cmd, error) {
		// Without grant tables the server needs no system database, and a directory is an empty database.
		if out, err := m.command("mkdir", "test").CombinedOutput(); err != nil {
			return nil, fmt.Errorf("mkdir: %w: %s", err, out)
		}
		return m.command(program, "--no-defaults", "--datadir="+m.dir, "--socket="+filepath.Join(m.dir, "socket"),
			"--bind-address=127.0.0.1", "--port="+m.port, "--skip-grant-tables", "--innodb-buffer-pool-size=16M",
			"--innodb-log-file-size=8M", "--innodb-flush-log-at-trx-commit=0"), nil
	})
	return "127.0.0.1:" + m.port
}

// find returns the path of a program in Debian's directory, which is a glob pattern, or else in PATH.
func find(t testing.TB, program, debianDir, debianPackage string) string {
	if paths, _ := filepath.Glob(filepath.Join(debianDir, program)); len(paths) > 0 {
		return paths[len(paths)-1]
	}
	path, err := exec.LookPath(program)
	if err != nil {
		t.Skipf("install %s to enable (make tools): %v", debianPackage, err)
	}
	return path
}
