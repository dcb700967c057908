package main

import (
	"bufio"
	"context"
	"os"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
)

// lossyCluster has lost one of two nodes. It records the recovered replicas.
type lossyCluster struct {
	*fakeCluster
	recovered []uint64
}

func (l *lossyCluster) RecoverShards(
	_ context.Context, q *placementv1.RecoverShardsRequest,
) (*placementv1.RecoverShardsResponse, error) {
	for _, s := range q.Survivors {
		l.recovered = append(l.recovered, s.Replica)
	}
	return &placementv1.RecoverShardsResponse{}, nil
}

// Recovery starts only after both confirmations.
func TestRecoverRequiresTwoConfirmations(t *testing.T) {
	for _, c := range []struct {
		replies  []string
		selected bool
	}{{[]string{"y", "C1"}, true}, {[]string{"y", ""}, false}, {[]string{"y", "y"}, false}, {[]string{"n"}, false}} {
		user, program := terminal(t)
		read, write, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		defer read.Close()
		f := &lossyCluster{fakeCluster: &fakeCluster{}}
		env := &cli.Env{In: program, Out: write, Err: write, Signals: make(chan os.Signal, 1), Environ: serve(t, f, f)}
		done := make(chan error, 1)
		go func() {
			done <- execute(context.Background(), env, strings.Fields("recover --unsafe --request-timeout 5s"))
			write.Close()
		}()
		output := bufio.NewReader(read)
		for i, a := range c.replies {
			if _, err := output.ReadString("?:"[i]); err != nil {
				t.Fatalf("no prompt: %v, %v", err, <-done)
			}
			if _, err := user.WriteString(a + "\n"); err != nil {
				t.Fatal(err)
			}
		}
		go func() { _, _ = output.WriteTo(new(strings.Builder)) }()
		<-done // shard 1 of the fake never gets a leader
		if selected := len(f.recovered) == 2; selected != c.selected || !selected && len(f.recovered) > 0 {
			t.Errorf("replies %q: recovered replicas %v", c.replies, f.recovered)
		}
	}
}
