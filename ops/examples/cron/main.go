// Command cron runs a job once per period, on whichever of many hosts acquires the lock first. See
// docs/use/examples.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os/signal"
	"syscall"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

var (
	job   = flag.String("job", "report", "name of the job")
	every = flag.Duration("every", 5*time.Second, "period of the job")
)

const (
	// maxDelay is how long after its scheduled time a run may still start.
	maxDelay = 30 * time.Second
	// maxSkew is the tolerated difference between the hosts' clocks.
	maxSkew = 30 * time.Second
)

func main() {
	flag.Parse()
	if *every < time.Second {
		log.Fatal("-every must be at least 1s")
	}
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	cfg, err := mortise.ConfigFromEnv()
	if err != nil {
		return err
	}
	client, err := mortise.Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer client.Close(ctx)
	for {
		due := time.Now().Truncate(*every).Add(*every)
		select {
		case <-time.After(time.Until(due)):
		case <-ctx.Done():
			return nil
		}
		if err := runOnce(ctx, client, due); err != nil {
			log.Print(err)
		}
	}
}

// runOnce runs the job that is scheduled for due, unless another host has started it.
func runOnce(ctx context.Context, client *mortise.Client, due time.Time) error {
	// Each scheduled run has its own lock. The minimum hold keeps it unavailable after the job has finished, until the
	// run is too late on every host's clock.
	name := "cron/" + *job + "/" + due.UTC().Format(time.RFC3339)
	grant, err := client.TryLock(ctx, name, mortise.WithMinHold(maxDelay+maxSkew))
	if errors.Is(err, mortise.ErrHeld) {
		return nil
	} else if err != nil {
		return err
	}
	defer grant.Release(ctx)
	if late := time.Since(due); late > maxDelay {
		return fmt.Errorf("skipping %s, which is %v late", name, late)
	}
	fmt.Println("running", name) // a real job works under grant.Context()
	return nil
}
