package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	"golang.org/x/sys/unix"
)

// terminal opens a pseudo-terminal and returns the user's and the program's end.
func terminal(t *testing.T) (user, program *os.File) {
	t.Helper()
	user, err := os.OpenFile("/dev/ptmx", os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Skip("mount devpts to enable:", err)
	}
	t.Cleanup(func() { user.Close() })
	n, err := unix.IoctlGetInt(int(user.Fd()), unix.TIOCGPTN)
	if err == nil {
		err = unix.IoctlSetPointerInt(int(user.Fd()), unix.TIOCSPTLCK, 0)
	}
	if err == nil {
		program, err = os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|syscall.O_NOCTTY, 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { program.Close() })
	return user, program
}

// Declining or interrupting a confirmation changes nothing.
func TestConfirm(t *testing.T) {
	for _, c := range []struct {
		reply  string
		signal os.Signal
		kind   cli.Kind
		code   int
	}{
		{reply: "y\n", kind: -1},
		{reply: "n\n", kind: cli.Failed},
		{signal: syscall.SIGINT, kind: cli.Interrupted, code: 130},
		{signal: syscall.SIGTERM, kind: cli.Interrupted, code: 143},
	} {
		user, program := terminal(t)
		read, write, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		defer read.Close()
		f, signals, done := &fakeCluster{}, make(chan os.Signal, 1), make(chan error, 1)
		env := &cli.Env{In: program, Out: write, Err: write, Signals: signals, Environ: serveFake(t, f)}
		go func() {
			done <- execute(context.Background(), env,
				strings.Fields("lock release --force --reason x --token 1876543210987655 job/1"))
			write.Close()
		}()
		output := bufio.NewReader(read)
		if _, err := output.ReadString('?'); err != nil {
			t.Fatalf("no prompt: %v, %v", err, <-done)
		}
		if c.signal != nil {
			signals <- c.signal
		} else if _, err := user.WriteString(c.reply); err != nil {
			t.Fatal(err)
		}
		var e *cli.Error
		err = <-done
		if c.kind == -1 && err != nil || c.kind != -1 && (!errors.As(err, &e) || e.Kind != c.kind || e.Code != c.code) {
			t.Errorf("%q and %v: got %v", c.reply, c.signal, err)
		}
		if changed := len(f.ended) > 0; changed != (c.kind == -1) {
			t.Errorf("%q and %v: changed is %v", c.reply, c.signal, changed)
		}
	}
}
