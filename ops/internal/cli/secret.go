package cli

import (
	"crypto/rand"
	"errors"
	"os"
	"strings"
)

// CreateSecret writes a new file that only its owner can read.
func CreateSecret(path string, content []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	return errors.Join(err, f.Sync(), f.Close())
}

// NewToken returns a random bearer token. Its prefix is for secret scanners.
func NewToken() string { return "mortise_" + strings.ToLower(rand.Text()) }
