package cli

import (
	"bufio"
	"context"
	"os"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// lossyCluster has one of two nodes left, and notes which replicas go on.
type lossyCluster struct {
	*fakeCluster
	went []uint64
}

func (l *lossyCluster) RecoverShards(_ context.Context, q *placementv1.RecoverShardsRequest) (*placementv1.RecoverShardsResponse, error) {
	for _, s := range q.Survivors {
		l.went = append(l.went, s.Replica)
	}
	return &placementv1.RecoverShardsResponse{}, nil
}

// TestRecoverAsksTwice: both answers must be right, and only then anything happens.
func TestRecoverAsksTwice(t *testing.T) {
	for _, c := range []struct {
		answers []string
		goes    bool
	}{{[]string{"y", "C1"}, true}, {[]string{"y", ""}, false}, {[]string{"y", "y"}, false}, {[]string{"n"}, false}} {
		person, program := terminal(t)
		read, write, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		defer read.Close()
		f := &lossyCluster{fakeCluster: &fakeCluster{}}
		env := &Env{In: program, Out: write, Err: write, Signals: make(chan os.Signal, 1), Environ: serve(t, f, f)}
		done := make(chan error, 1)
		go func() {
			done <- Run(context.Background(), env, strings.Fields("recover --unsafe --request-timeout 1s"))
			write.Close()
		}()
		said := bufio.NewReader(read)
		for i, a := range c.answers {
			if _, err := said.ReadString("?:"[i]); err != nil {
				t.Fatalf("it did not ask: %v, %v", err, <-done)
			}
			if _, err := person.WriteString(a + "\n"); err != nil {
				t.Fatal(err)
			}
		}
		go func() { _, _ = said.WriteTo(new(strings.Builder)) }()
		<-done // shard 1 of the fake never gets a leader
		if goes := len(f.went) == 2; goes != c.goes || !goes && len(f.went) > 0 {
			t.Errorf("%q: %v go on", c.answers, f.went)
		}
	}
}
