// Command controller runs a control loop on one of several replicas, and reports the leader on all of them. See
// docs/use/examples.md.
package main

import (
	"context"
	"flag"
	"log"
	"os/signal"
	"syscall"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

var (
	election = flag.String("election", "controller/leader", "lock name of the election")
	address  = flag.String("address", "127.0.0.1:8080", "address that this replica publishes while it leads")
	ttl      = flag.Duration("ttl", mortise.DefaultSessionTTL, "session TTL, and so roughly the failover time")
)

func main() {
	flag.Parse()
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
	cfg.SessionTTL = *ttl
	client, err := mortise.Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer client.Close(ctx)

	go observe(ctx, client)
	err = client.Campaign(ctx, mortise.Candidate{Name: *election, Value: *address, Lead: lead})
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// lead runs the control loop for one term. On a shutdown, the lock is released only after lead has returned.
func lead(ctx context.Context, term *mortise.Term) error {
	for ctx.Err() == nil {
		// A real controller passes term.Grant() to package fence with each write.
		log.Printf("reconciling with token %d", term.Token())
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
		}
	}
	log.Printf("stepping down: %v", context.Cause(ctx))
	return nil
}

// observe logs each change of leader. A follower could forward requests to the leader's address.
func observe(ctx context.Context, client *mortise.Client) {
	for leader, err := range client.Observe(ctx, *election) {
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			log.Printf("observing the election: %v", err)
		case leader.Token == 0:
			log.Print("no leader")
		default:
			log.Printf("the leader is at %s", leader.Value)
		}
	}
}
