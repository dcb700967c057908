package redislock_test

import (
	"context"
	"log"
	"os"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/redislock"
)

// Fast locks go straight to Redis. Strict locks and the strict-only patterns still come from the gateways.
func Example() {
	ctx := context.Background()
	backend, err := redislock.New(redislock.Config{
		Primaries: []string{"redis-1:6379", "redis-2:6379"},
		Password:  os.Getenv("REDIS_PASSWORD"),
	})
	if err != nil {
		log.Print(err)
		return
	}
	defer backend.Close()
	client, err := mortise.Open(ctx, mortise.Config{Endpoints: []string{"mortise:7420"}, FastBackend: backend})
	if err != nil {
		log.Print(err)
		return
	}
	defer client.Close(ctx)

	grant, err := client.TryLock(ctx, "cache/home", mortise.WithTier(mortise.Fast))
	if err != nil {
		log.Print("not rebuilding the cache: ", err)
		return
	}
	defer grant.Release(ctx)
}
