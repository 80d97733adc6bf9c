//go:build linux

// Command probe prints the results of system calls that need no capability, so that only a seccomp filter refuses them.
package main

import "syscall"

func try(name string, call uintptr, args ...uintptr) {
	var padded [3]uintptr
	copy(padded[:], args)
	_, _, errno := syscall.RawSyscall(call, padded[0], padded[1], padded[2])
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
	try("routes", syscall.SYS_SOCKET, syscall.AF_NETLINK, syscall.SOCK_RAW, syscall.NETLINK_ROUTE)
	try("audit", syscall.SYS_SOCKET, syscall.AF_NETLINK, syscall.SOCK_RAW, syscall.NETLINK_AUDIT)
	try("keyring", syscall.SYS_KEYCTL, 0, userKeyring)
	try("user namespace", syscall.SYS_UNSHARE, syscall.CLONE_NEWUSER, 0)
	try("clone3", clone3, 0, 0)
}
