package cli

import "io"

// maxQueuedWrites bounds an asyncWriter's queue. Further writes are dropped.
const maxQueuedWrites = 256

// asyncWriter is a writer for diagnostics that never blocks and never fails. Write is safe for concurrent use.
type asyncWriter struct {
	queue chan []byte // nil marks the end
	done  chan struct{}
}

func newAsyncWriter(out io.Writer) *asyncWriter {
	w := &asyncWriter{make(chan []byte, maxQueuedWrites), make(chan struct{})}
	go func() {
		defer close(w.done)
		for p := <-w.queue; p != nil; p = <-w.queue {
			_, _ = out.Write(p)
		}
	}()
	return w
}

func (w *asyncWriter) Write(p []byte) (int, error) {
	select {
	case w.queue <- append([]byte{}, p...):
	default:
	}
	return len(p), nil
}

// close waits for the queued writes. Later writes are dropped.
func (w *asyncWriter) close() {
	w.queue <- nil
	<-w.done
}
