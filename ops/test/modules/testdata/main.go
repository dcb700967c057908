// This application uses the SDK beside old versions of libraries that the server also uses.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	_ "github.com/jackc/pgx/v5/pgproto3"
	mortise "github.com/mortise-lock/mortise/sdk"
	_ "github.com/mortise-lock/mortise/sdk/fence"
	_ "github.com/mortise-lock/mortise/sdk/idem"
	_ "github.com/mortise-lock/mortise/sdk/mortisetest"
	_ "github.com/prometheus/client_golang/prometheus"
	_ "github.com/redis/go-redis/v9"
	_ "go.opentelemetry.io/otel/codes"
)

func main() {
	ctx := context.Background()
	client, err := mortise.Open(ctx, mortise.Config{Endpoints: os.Args[1:]})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close(ctx)
	grant, err := client.Lock(ctx, "invoice/1")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("token", grant.Token())
}
