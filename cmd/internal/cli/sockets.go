package cli

import (
	"errors"
	"syscall"
)

// Sockets on Windows have their own error numbers, which package syscall does not map. No other system uses these numbers.
const (
	winsockAddressInUse      syscall.Errno = 10048
	winsockConnectionRefused syscall.Errno = 10061
)

// IsConnectionRefused reports whether err means that nothing listens at the dialed address.
func IsConnectionRefused(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, winsockConnectionRefused)
}

// IsAddressInUse reports whether err means that another program already listens at the address.
func IsAddressInUse(err error) bool {
	return errors.Is(err, syscall.EADDRINUSE) || errors.Is(err, winsockAddressInUse)
}
