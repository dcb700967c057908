package cli

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// folderPatience is how long the folder of a dev that was killed may still seem to
// be in use.
const folderPatience = 2 * time.Second

// holdFolder keeps a second mortise dev out of a folder, before it changes or
// starts anything there.
func holdFolder(folder string) (release func(), err error) {
	if err := os.MkdirAll(folder, 0o700); err != nil {
		return nil, &Error{Err: err}
	}
	f, err := os.OpenFile(filepath.Join(folder, "dev.lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, &Error{Err: err}
	}
	for end := time.Now().Add(folderPatience); ; time.Sleep(50 * time.Millisecond) {
		err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			return func() { f.Close() }, nil
		}
		if !errors.Is(err, syscall.EWOULDBLOCK) || time.Now().After(end) {
			break
		}
	}
	f.Close()
	if errors.Is(err, syscall.EWOULDBLOCK) {
		err = fmt.Errorf("%s is in use by another mortise dev", folder)
	}
	return nil, &Error{Err: err, Next: "stop that one, or mortise dev --data with another folder"}
}
