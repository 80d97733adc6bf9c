package ratls

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// A boot key of the wrong length, or a date out of range, is refused before it is used.
func TestBootKeyAndDateBounds(t *testing.T) {
	t.Parallel()
	const latest = 1 << 40
	key := make([]byte, ed25519.PublicKeySize)
	for name, c := range map[string]struct {
		frame evidenceFrame2
		want  error
	}{
		"no key":             {evidenceFrame2{Made: 1}, ErrFrame},
		"a short key":        {evidenceFrame2{Key: key[1:], Made: 1}, ErrFrame},
		"a long key":         {evidenceFrame2{Key: append(key[:len(key):len(key)], 0), Made: 1}, ErrFrame},
		"no date there is":   {evidenceFrame2{Key: key, Made: latest + 1}, ErrFrame},
		"the latest, forged": {evidenceFrame2{Key: key, Made: latest}, ErrUnbound},
	} {
		if got, err := c.frame.checkBoot([64]byte{1}, instant); !errors.Is(err, c.want) || got != [64]byte{} {
			t.Errorf("%s: checkBoot = %x, %v; want zeros and %v", name, got, err, c.want)
		}
	}
}

// The last message of a client without evidence arrives after the timeout. TLS succeeds, but the connection is refused,
// because it may have an expired deadline that would fail the next read.
func TestKeyBoundHandshakeFinishedAfterTimeoutFails(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	for _, late := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			cfg := &KeyBoundConfig{Attest: b.keyQuote("node"), HandshakeTimeout: time.Minute}
			server := must(newKeyBound(context.Background(), cfg, RoleServer))
			near, far := net.Pipe()
			slow := &delayingConn{Conn: far}
			writes := 0
			slow.beforeWrite = func() time.Duration {
				writes++
				if writes == 1 || !late {
					return 0 // the client's hello is in time
				}
				return DefaultTLSTimeout + time.Second
			}
			go func() {
				io.Copy(io.Discard, tls.Client(slow, &tls.Config{InsecureSkipVerify: true}))
				far.Close()
			}()
			conn, err := server.runHandshake(context.Background(), &delayingConn{Conn: near})
			if late && (!errors.Is(err, ErrTimeout) || conn != nil) {
				t.Errorf("late handshake = %v, %v; want only ErrTimeout", conn, err)
			}
			if !late && err != nil {
				t.Errorf("handshake in time: %v", err)
			}
			near.Close()
		})
	}
}
