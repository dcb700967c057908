//go:build !linux

package cli

import "syscall"

// childAttributes gives a child its own process group. These platforms have no parent-death signal.
func childAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
