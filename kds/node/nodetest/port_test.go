package nodetest

import (
	"fmt"
	"net"
	"testing"
)

// A server can listen repeatedly on a reserved port, and nobody else can reserve it meanwhile.
func TestPorts(t *testing.T) {
	t.Parallel()
	offsets := []int{1, 2, 101}
	base, mark, err := Ports(offsets...)
	if err != nil {
		t.Fatal(err)
	}
	for _, offset := range offsets {
		for range 2 {
			if _, _, err := reservePort(base + offset); err == nil {
				t.Fatalf("port %d was taken twice", base+offset)
			}
			l, err := net.Listen("tcp4", fmt.Sprintf("127.0.0.1:%d", base+offset))
			if err != nil {
				t.Fatal(err)
			}
			c, err := net.Dial("tcp4", l.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			if err := c.Close(); err != nil {
				t.Fatal(err)
			}
			if err := l.Close(); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := mark.Close(); err != nil {
		t.Fatal(err)
	}
}
