// Command cache prints a report from a cache file that many processes share. When the file is stale, one process
// rebuilds it under a lock of the fast tier. See docs/use/examples.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

var (
	file   = flag.String("file", "report.cache", "the cache file")
	maxAge = flag.Duration("max-age", time.Minute, "age at which the cache is stale")
)

func main() {
	flag.Parse()
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	cfg, err := mortise.ConfigFromEnv()
	if err != nil {
		return err
	}
	client, err := mortise.Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer client.Close(ctx)
	report, err := get(ctx, client)
	if err == nil {
		fmt.Println(report)
	}
	return err
}

func get(ctx context.Context, client *mortise.Client) (string, error) {
	report, fresh := read()
	if fresh {
		return report, nil
	}
	// A process that has a stale copy uses it instead of waiting for the rebuild.
	lock := client.TryLock
	if report == "" {
		lock = client.Lock
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	grant, err := lock(ctx, "cache/"+filepath.Base(*file), mortise.WithTier(mortise.Fast))
	switch {
	case err == nil:
		defer grant.Release(ctx)
	case errors.Is(err, mortise.ErrHeld) && report != "":
		return report, nil
	default:
		log.Printf("continuing without the lock: %v", err) // the lock only saves work
	}
	if report, fresh := read(); fresh { // the previous holder has rebuilt it
		return report, nil
	}
	return rebuild()
}

// read returns the cached report, or "" if there is none.
func read() (report string, fresh bool) {
	info, err := os.Stat(*file)
	if err != nil {
		return "", false
	}
	data, err := os.ReadFile(*file)
	return string(data), err == nil && time.Since(info.ModTime()) < *maxAge
}

// rebuild replaces the file atomically, because a fast lock can have two holders after a failover.
func rebuild() (string, error) {
	log.Print("rebuilding")
	time.Sleep(500 * time.Millisecond) // stands for an expensive query
	report := "report of " + time.Now().Format(time.RFC3339Nano)
	tmp, err := os.CreateTemp(filepath.Dir(*file), "rebuild-")
	if err != nil {
		return "", err
	}
	defer os.Remove(tmp.Name())
	_, err = tmp.WriteString(report)
	if err := errors.Join(err, tmp.Close()); err != nil {
		return "", err
	}
	return report, os.Rename(tmp.Name(), *file)
}
