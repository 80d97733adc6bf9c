//go:build linux

// Command probe prints the results of system calls that need no capability, so that only a seccomp filter refuses them.
package main

import "syscall"

func try(name string, call, first, second uintptr) {
	_, _, errno := syscall.RawSyscall(call, first, second, 0)
	if errno == 0 {
		println(name + ": allowed")
		return
	}
	println(name+":", errno.Error())
}

func main() {
	const (
		vsock       = 40
		clone3      = 435
		userKeyring = ^uintptr(3)
	)
	try("inet", syscall.SYS_SOCKET, syscall.AF_INET, syscall.SOCK_STREAM)
	try("vsock", syscall.SYS_SOCKET, vsock, syscall.SOCK_STREAM)
	try("keyring", syscall.SYS_KEYCTL, 0, userKeyring)
	try("user namespace", syscall.SYS_UNSHARE, syscall.CLONE_NEWUSER, 0)
	try("clone3", clone3, 0, 0)
}
