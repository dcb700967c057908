package supervise

import (
	"encoding/binary"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"
)

// witnessTimeout bounds a query to the witness process, so that a suspended witness cannot block the
// supervisor indefinitely.
const witnessTimeout = 2 * time.Second

// signalSet has bit n set for signal n.
type signalSet uint64

// interrupts are the signals that ask a job to exit.
const interrupts signalSet = 1<<syscall.SIGHUP | 1<<syscall.SIGINT | 1<<syscall.SIGQUIT | 1<<syscall.SIGTERM

// witness is an idle helper process that detects signals sent to the supervisor's whole process group, such
// as Ctrl-C. The command has already received such a signal, so it must not be forwarded: many programs
// abandon their cleanup on a second interrupt. kill(2) does not reveal how a signal was addressed, so the
// supervisor checks whether the witness, which shares its group, received the signal too.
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

// take reports whether the witness has received any of the given signals, and clears the record of those
// signals.
func (w *witness) take(signals signalSet) bool {
	var received signalSet
	_ = w.conn.SetDeadline(time.Now().Add(witnessTimeout))
	_, _ = w.conn.Write([]byte{0}) // if the write fails, so does the read below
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
