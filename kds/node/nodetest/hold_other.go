//go:build !linux

package nodetest

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net"
)

// reservePort reserves a TCP port by binding the UDP port of the same number. Only other callers of reservePort respect that
// reservation. So if port is 0, it picks a port below the range that operating systems assign automatically.
func reservePort(port int) (int, io.Closer, error) {
	if port == 0 {
		port = 10000 + rand.IntN(10000)
	}
	udp, err := net.ListenPacket("udp4", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		return 0, nil, err
	}
	// Check that the TCP port is free too.
	l, err := net.Listen("tcp4", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		udp.Close()
		return 0, nil, err
	}
	return port, udp, l.Close()
}
