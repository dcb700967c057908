package cli

import (
	"bufio"
	"context"
	"encoding/json"
	"os"
	"syscall"
	"testing"
	"time"
)

// Each line of lock watch -o json says when it was so, beside the lock as lock
// show gives it.
func TestWatchSaysWhen(t *testing.T) {
	env := serveFake(t, &fakeCluster{})
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer read.Close()
	signals, done := make(chan os.Signal, 1), make(chan error, 1)
	begun := time.Now().Truncate(time.Second)
	go func() {
		done <- Run(context.Background(), &Env{In: os.Stdin, Out: write, Err: os.Stderr, Environ: env, Signals: signals},
			[]string{"lock", "watch", "-o", "json", "invoice/7"})
		write.Close()
	}()
	lines := bufio.NewScanner(read)
	if !lines.Scan() {
		t.Fatalf("no line: %v", <-done)
	}
	var got struct {
		At    time.Time `json:"at"`
		Name  string    `json:"name"`
		Limit int       `json:"limit"`
	}
	if err := json.Unmarshal(lines.Bytes(), &got); err != nil || got.Name != "invoice/7" || got.Limit != 3 {
		t.Errorf("%v: %s", err, lines.Text())
	}
	if got.At.Before(begun) || got.At.After(time.Now()) {
		t.Errorf("at %v, which is not now: %s", got.At, lines.Text())
	}
	signals <- syscall.SIGTERM
	if err := <-done; err != nil {
		t.Error(err)
	}
}
