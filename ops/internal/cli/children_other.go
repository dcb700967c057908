//go:build !linux

package cli

import "syscall"

// ChildAttributes gives a child its own process group. These platforms have no parent-death signal.
func ChildAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
