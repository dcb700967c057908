// Command example is a replica of a controller that elects its leader with client-go and a Mortise lock. Its argument
// is the replica's identity, and it reads the variables of mortise.ConfigFromEnv. SIGINT makes it step down and exit.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"time"

	"k8s.io/client-go/tools/leaderelection"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/k8slock"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: example IDENTITY")
	}
	if err := run(os.Args[1]); err != nil {
		log.Fatal(err)
	}
}

func run(identity string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	cfg, err := mortise.ConfigFromEnv()
	if err != nil {
		return err
	}
	client, err := mortise.Open(ctx, cfg)
	if err != nil {
		return err
	}
	lock := k8slock.New(client, "leader/controller", identity)
	for ctx.Err() == nil {
		leaderelection.RunOrDie(ctx, leaderelection.LeaderElectionConfig{
			Lock:            lock,
			LeaseDuration:   6 * time.Second,
			RenewDeadline:   time.Second,
			RetryPeriod:     250 * time.Millisecond,
			ReleaseOnCancel: true,
			Callbacks: leaderelection.LeaderCallbacks{
				OnStartedLeading: lock.Lead(reconcile),
				OnStoppedLeading: func() { fmt.Println("stopped", time.Now().UnixMicro()) },
				OnNewLeader:      func(leader string) { fmt.Println("leader", leader) },
			},
		})
	}
	return client.Close(context.Background())
}

// reconcile stands for the controller's work.
func reconcile(ctx context.Context, g *mortise.Grant) {
	for now := time.Now(); ctx.Err() == nil; now = time.Now() {
		fmt.Println("working", now.UnixMicro(), g.Token())
		time.Sleep(50 * time.Millisecond)
	}
}
