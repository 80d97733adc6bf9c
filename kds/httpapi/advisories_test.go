package httpapi

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"os"
	"regexp"
	"testing"
	"time"

	"golang.org/x/crypto/chacha20poly1305"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// These tests cover advisories of the Go in EGo 1.9; see docs/reference/advisories.md. A later Go passes them without our defences,
// so '.ci/release ego' also runs them with that version.

// closeTimeout is how long a test waits for a server to close a connection, before it fails.
const closeTimeout = 30 * time.Second

var quietLog = slog.New(slog.DiscardHandler)

// serverKey identifies the servers of channels, in place of evidence.
var serverKey, _ = ratls.NewKey() // it fails only without randomness

func serverConfig() *ratls.Config {
	return &ratls.Config{Protocols: []string{"test/1"}, ClusterID: [32]byte{1}, Key: serverKey, TLSTimeout: closeTimeout}
}

func clientConfig(t *testing.T) *ratls.Config {
	t.Helper()
	hash, err := ratls.KeyHash(serverKey.Public())
	if err != nil {
		t.Fatal(err)
	}
	return &ratls.Config{Protocols: []string{"test/1"}, ClusterID: [32]byte{1}, PeerKey: &hash}
}

func listenLoopback(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

// listenForChannels is like a node's API and peer listeners.
func listenForChannels(t *testing.T) net.Listener {
	return ratls.NewListener(listenLoopback(t), serverConfig())
}

// listenForTLS is like a node's listeners for EGo's helpers, for management and for the public.
func listenForTLS(t *testing.T) net.Listener {
	return tls.NewListener(httpserver.Bounds{}.Listen(listenLoopback(t), quietLog), selfSignedConfig(t, "h2", "http/1.1"))
}

// listenKeyBound is like an app's listener, which has no httpserver.Bounds below it.
func listenKeyBound(t *testing.T) net.Listener {
	refuseEvidence := func(context.Context, ratls.KeyBoundHello, []byte) (*attest.Verified, error) {
		return nil, errors.New("this test's clients have no evidence")
	}
	config := &ratls.KeyBoundConfig{Verify: refuseEvidence, PeerOptional: true, NextProtos: []string{"http/1.1"}}
	l, err := ratls.NewKeyBoundListener(t.Context(), listenLoopback(t), config)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// selfSignedConfig returns a configuration for either side, which verifies nothing.
func selfSignedConfig(t *testing.T, protocols ...string) *tls.Config {
	t.Helper()
	key, err := ratls.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return &tls.Config{
		Certificates:       []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
		NextProtos:         protocols,
		InsecureSkipVerify: true,
	}
}

// serveProtocolName answers each request with its HTTP version, and returns the listener's address.
func serveProtocolName(t *testing.T, l net.Listener) string {
	s := Server(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.Proto) }), quietLog)
	go s.Serve(l)
	t.Cleanup(func() { go s.Close() }) // Close would wait for a deadlocked connection
	return l.Addr().String()
}

func dialTCP(t *testing.T, address string) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func dialChannel(t *testing.T, address string) *ratls.Conn {
	t.Helper()
	conn, err := ratls.Client(t.Context(), dialTCP(t, address), clientConfig(t))
	if err != nil {
		t.Fatalf("open a channel: %v", err)
	}
	return conn
}

func wantClosedByServer(t *testing.T, conn net.Conn) {
	t.Helper()
	conn.SetReadDeadline(time.Now().Add(closeTimeout))
	if _, err := io.Copy(io.Discard, conn); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the server still holds the connection after %v", closeTimeout)
	}
}

// GO-2026-4870. A deadlocked server would never close the connection. On a channel it would also keep the handshake's slot.
func TestKeyUpdateBlocksNoServer(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		protocol string
		listen   func(*testing.T) net.Listener
	}{
		"channel":   {"claviger/1", listenForChannels},
		"plain TLS": {"http/1.1", listenForTLS},
		"key-bound": {"http/1.1", listenKeyBound},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			raw := dialTCP(t, serveProtocolName(t, c.listen(t)))
			var keyLog bytes.Buffer
			config := selfSignedConfig(t, c.protocol)
			config.KeyLogWriter = &keyLog
			client := tls.Client(raw, config)
			if err := client.Handshake(); err != nil {
				t.Fatal(err)
			}

			keyUpdateRequested := []byte{24, 0, 0, 1, 1}
			unknownMessage := []byte{99, 0, 0, 0}
			record := encryptFirstRecord(t, client, keyLog.String(), append(keyUpdateRequested, unknownMessage...))
			if _, err := raw.Write(record); err != nil {
				t.Fatal(err)
			}
			wantClosedByServer(t, raw)
		})
	}
}

// encryptFirstRecord returns a record of handshake messages, as the client's first after the handshake; see RFC 8446, sections 5.2 and 7.3.
func encryptFirstRecord(t *testing.T, client *tls.Conn, keyLog string, messages []byte) []byte {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("encrypt a record: %v", err)
		}
	}
	secret, err := hex.DecodeString(regexp.MustCompile(`CLIENT_TRAFFIC_SECRET_0 \w+ (\w+)`).FindStringSubmatch(keyLog)[1])
	check(err)
	expand := func(label string, size int) []byte {
		label = "tls13 " + label
		info := string([]byte{0, byte(size), byte(len(label))}) + label + "\x00"
		key, err := hkdf.Expand(sha256.New, secret, info, size)
		check(err)
		return key
	}
	var aead cipher.AEAD
	if client.ConnectionState().CipherSuite == tls.TLS_CHACHA20_POLY1305_SHA256 {
		aead, err = chacha20poly1305.New(expand("key", 32))
	} else {
		block, blockErr := aes.NewCipher(expand("key", 16))
		check(blockErr)
		aead, err = cipher.NewGCM(block)
	}
	check(err)

	const handshake, applicationData = 22, 23 // content types
	inner := append(bytes.Clone(messages), handshake)
	header := []byte{applicationData, 3, 3, 0, byte(len(inner) + aead.Overhead())}
	return aead.Seal(bytes.Clone(header), expand("iv", aead.NonceSize()), inner, header)
}

// GO-2026-6089. The timeout applies while the server waits to see whether a client speaks HTTP/2, and ends once it does.
func TestHeaderTimeoutClosesOnlySilentChannels(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	address := serveProtocolName(t, listenForChannels(t))
	speaking := dialChannel(t, address)
	const preface, emptySettings = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
	if _, err := io.WriteString(speaking, preface+emptySettings); err != nil {
		t.Fatal(err)
	}
	wantClosedByServer(t, dialChannel(t, address))

	// The first channel is older than the one that has timed out, and must still answer.
	const pingHeader, pingData = "\x00\x00\x08\x06\x00\x00\x00\x00\x00", "8 bytes."
	if _, err := io.WriteString(speaking, pingHeader+pingData); err != nil {
		t.Fatal(err)
	}
	speaking.SetReadDeadline(time.Now().Add(closeTimeout))
	var received []byte
	for !bytes.Contains(received, []byte(pingData)) {
		chunk := make([]byte, 256)
		n, err := speaking.Read(chunk)
		if err != nil {
			t.Fatalf("wait for the answer to a ping over HTTP/2: %v", err)
		}
		received = append(received, chunk[:n]...)
	}
}
