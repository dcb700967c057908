package mortise_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

func Example() {
	ctx := context.Background()
	client, err := mortise.Open(ctx, mortise.Config{Endpoints: []string{"127.0.0.1:7420"}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close(ctx)

	grant, err := client.Lock(ctx, "invoice/INV-55102")
	if err != nil {
		log.Fatal(err)
	}
	defer grant.Release(ctx)
	fmt.Println("token", grant.Token())
}

func ExampleClient_Do() {
	ctx := context.Background()
	client, err := mortise.Open(ctx, mortise.Config{Endpoints: []string{"127.0.0.1:7420"}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close(ctx)

	err = client.Do(ctx, "report/daily", func(ctx context.Context, g *mortise.Grant) error {
		// ctx is cancelled if the lock is lost.
		return makeReport(ctx, g.Token())
	})
	var lost *mortise.LostError
	if errors.As(err, &lost) {
		log.Printf("lost the lock while working: %v", lost.Reason)
	}
}

func ExampleClient_TryLock() {
	ctx := context.Background()
	client, err := mortise.Open(ctx, mortise.Config{Endpoints: []string{"127.0.0.1:7420"}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close(ctx)

	grant, err := client.TryLock(ctx, "cleanup", mortise.WithMaxHold(time.Minute))
	var held *mortise.HeldError
	if errors.As(err, &held) {
		fmt.Println("busy:", held.Holder.ClientName)
		return
	}
	if err != nil {
		log.Fatal(err)
	}
	defer grant.Release(ctx)
}

func ExampleClient_Acquire() {
	ctx := context.Background()
	client, err := mortise.Open(ctx, mortise.Config{Endpoints: []string{"127.0.0.1:7420"}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close(ctx)

	// At most ten downloads at a time over the whole fleet.
	grant, err := client.Acquire(ctx, "downloads", mortise.Permits{Take: 1, Of: 10})
	if err != nil {
		log.Fatal(err)
	}
	defer grant.Release(ctx)
}

func makeReport(context.Context, mortise.Token) error { return nil }
