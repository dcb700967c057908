package main

import (
	"context"
	"os"
	"testing"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/spf13/cobra"
)

// asProgram is the environment variable that makes the test binary act as mortise.
const asProgram = "MORTISE_TEST_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
	}
	os.Exit(m.Run())
}

func execute(ctx context.Context, env *cli.Env, args []string) error {
	return cli.Run(ctx, env, args, commands...)
}

func newRoot() *cobra.Command { return (&cli.App{Env: new(cli.Env)}).Root(commands...) }
