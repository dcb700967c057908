package cli

import "syscall"

// ChildAttributes gives a child its own process group, so that Ctrl-C reaches only the parent, which stops
// its children in order. The child receives SIGTERM if the parent dies.
func ChildAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
}
