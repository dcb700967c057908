// Command export runs the exports of some tenants, within the limit of each tenant. See docs/use/limits.md.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"sync"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

func main() {
	if len(os.Args) < 2 {
		log.Fatal("usage: export TENANT...")
	}
	if err := run(context.Background(), os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

// run starts one export for each element of tenants, which may repeat a tenant.
func run(ctx context.Context, tenants []string) error {
	cfg, err := mortise.ConfigFromEnv()
	if err != nil {
		return err
	}
	client, err := mortise.Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer client.Close(ctx)
	errs := make([]error, len(tenants))
	var exports sync.WaitGroup
	for i, tenant := range tenants {
		exports.Go(func() { errs[i] = export(ctx, client, tenant) })
	}
	exports.Wait()
	return errors.Join(errs...)
}

func export(ctx context.Context, client *mortise.Client, tenant string) error {
	grant, err := client.Acquire(ctx, "export/"+tenant, mortise.Permits{Take: 1})
	if err != nil {
		return err
	}
	return grant.Do(ctx, func(ctx context.Context, _ *mortise.Grant) error {
		fmt.Println("start", tenant)
		defer fmt.Println("end", tenant)
		select {
		case <-time.After(time.Second): // stands for the export
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	})
}
