//go:build system

package crash

import "sync"

// maxLogTail is the number of bytes of node logs that a failed test prints.
const maxLogTail = 64 << 10

// logTail is a writer that retains the last maxLogTail bytes.
type logTail struct {
	mu  sync.Mutex
	end []byte
}

// Write implements io.Writer.
func (j *logTail) Write(p []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.end = append(j.end, p...)
	if n := len(j.end) - maxLogTail; n > maxLogTail {
		j.end = append(j.end[:0], j.end[n:]...)
	}
	return len(p), nil
}

func (j *logTail) String() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return string(j.end[max(0, len(j.end)-maxLogTail):])
}
