//go:build system

package adapters

import (
	"database/sql"
	"regexp"
	"slices"
	"strings"
	"testing"

	_ "github.com/go-sql-driver/mysql"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/sqltest"
)

// TestSpringFencedWrite follows the section "A fenced write" of the Spring guide.
func TestSpringFencedWrite(t *testing.T) {
	build(t)
	_, section, _ := strings.Cut(read(t, path(t, "docs/use/spring.md")), "## A fenced write")
	find := func(pattern string) string { return regexp.MustCompile(pattern).FindStringSubmatch(section)[1] }
	var mariadb sqltest.MariaDB
	defer mariadb.Stop()
	c, dir := cluster.Start(t, 1), t.TempDir()
	addresses := strings.NewReplacer("http://127.0.0.1:7421", c.URL(c.HTTP, ""), "127.0.0.1:3306", mariadb.Addr(t))
	write(t, dir, "application.properties", addresses.Replace(find("(?s)```properties\n(.*?)```")))
	jars := slices.Concat(classPath(t, "spring-boot"), classPath(t, "client"), []string{dir})
	run(t, nil, "javac", "-proc:none", "-d", dir, "-cp", strings.Join(jars, ":"),
		write(t, dir, "Visits.java", find("(?s)```java\n(.*?)```")))

	visit := java(jars, "visits.Visits")
	if out := run(t, nil, visit...); !strings.Contains(out, "counted visit 1") {
		t.Errorf("Visits printed %q", out)
	}
	db, err := sql.Open("mysql", "root@tcp("+mariadb.Addr(t)+")/test")
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	if _, err := db.Exec(find("`(UPDATE mortise_fence .*?)`")); err != nil {
		t.Fatal(err)
	}
	if out, err := try(nil, visit...); err == nil || !strings.Contains(out, "StaleTokenException") {
		t.Errorf("with a stale token: got %v, want a StaleTokenException:\n%s", err, out)
	}
	var n int
	if err := db.QueryRow("SELECT n FROM visits").Scan(&n); err != nil || n != 1 {
		t.Errorf("got %d visits (%v), want 1", n, err)
	}
}
