package supervise

import (
	"encoding/binary"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"
)

// witnessTimeout bounds a query, which blocks the supervisor if the witness alone has been stopped.
const witnessTimeout = 2 * time.Second

// signalSet has bit n set for signal n.
type signalSet uint64

// interrupts are the signals that ask a job to exit.
const interrupts signalSet = 1<<syscall.SIGHUP | 1<<syscall.SIGINT | 1<<syscall.SIGQUIT | 1<<syscall.SIGTERM

// witness is an idle process in the supervisor's process group. A signal that it also received, such as Ctrl-C, went
// to the whole group and must not be forwarded: many programs abandon their cleanup on a second interrupt. The
// supervisor cannot determine this alone, because kill(2) does not tell the recipient how it was addressed.
//
// If the witness fails, every signal is forwarded.
type witness struct {
	cmd  exec.Cmd
	conn *os.File
	seen signalSet
}

func startWitness() (w *witness, err error) {
	w = &witness{}
	w.conn, err = startHelper(&w.cmd, witnessName)
	return w, err
}

// take reports whether the witness received any of the signals since they were last taken.
func (w *witness) take(signals signalSet) bool {
	var received signalSet
	_ = w.conn.SetDeadline(time.Now().Add(witnessTimeout))
	_, _ = w.conn.Write([]byte{0}) // the read fails too
	if binary.Read(w.conn, binary.NativeEndian, &received) != nil {
		w.conn.Close() // a late response would be mistaken for the next one
	}
	received |= w.seen
	w.seen = received &^ signals
	return received&signals != 0
}

func (w *witness) stop() {
	_ = w.cmd.Process.Kill()
	_ = w.cmd.Wait()
	w.conn.Close()
}

// runWitness responds to each byte on conn with the signals received since the previous one.
func runWitness(conn *os.File) {
	signals := notifyForwarded()
	for {
		// The kernel prefers the main thread for signals, so pending handlers have run when this read returns.
		if _, err := conn.Read(make([]byte, 1)); err != nil {
			return
		}
		signal.Stop(notifyForwarded()) // Stop waits until the runtime has delivered its queued signals
		var received signalSet
		for len(signals) > 0 {
			received |= 1 << (<-signals).(syscall.Signal)
		}
		if binary.Write(conn, binary.NativeEndian, received) != nil {
			return
		}
	}
}
