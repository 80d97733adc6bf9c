package node

import (
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"math/big"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/threads"
	"github.com/claviger/claviger/kds/api"
)

// BenchmarkNewChannel simulates many new processes that open a channel to the leader of three nodes at once. It measures the processor time of
// both sides, alternating with the bare cryptography for comparison.
func BenchmarkNewChannel(b *testing.B) {
	const clients = 240 // a node lets 256 handshakes of one address wait
	const turns = 6     // runs of each scenario in a round; they are short, because the machine's speed changes within seconds
	s := newSite(b)
	s.startNodes("a", "b", "c")
	address, verify, app := s.awaitLeader().APIAddr(), s.newPeerVerifier(), s.attestWithoutDownload(s.launchEnclave("machine-app", appImage))
	newProcess := func() *ratls.Dialer {
		return &ratls.Dialer{Config: &ratls.Config{Protocols: []string{protocolFrames}, ClusterID: s.pins.ClusterID, Verify: verify,
			HandshakeTimeout: time.Minute, Boot: &ratls.Boot{Attest: app}}}
	}
	openAndClose := func(d *ratls.Dialer) error {
		c, err := d.DialContext(b.Context(), "tcp", address)
		if err != nil {
			return err
		}
		return c.Close()
	}
	request := api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true}
	scenes := map[string]func() error{
		"cryptography": bareCryptography(b),
		"channel":      func() error { return openAndClose(newProcess()) },
		"first-channel": func() error { // the other scenes share a verifier, which knows the node's quote and collateral
			d := newProcess()
			d.Config.Verify = s.newPeerVerifier()
			return openAndClose(d)
		},
		"channel-and-key": func() error {
			v := &rawClient{&http.Client{Transport: dialFunc(newProcess()).FramesTransport(nil)}, "https://" + address + "/v1/keys"}
			defer v.http.CloseIdleConnections()
			_, err := v.postRequest(b.Context(), request)
			return err
		},
	}
	for _, scene := range scenes {
		timeConcurrentCalls(b, clients, scene) // fills the caches
	}
	all := rounds{}
	for b.Loop() {
		each := map[string]float64{}
		for range turns {
			for name, scene := range scenes {
				each[name] += float64(timeConcurrentCalls(b, clients, scene).Microseconds()) / (turns * clients)
			}
		}
		for name, used := range each {
			all.addFigure("µs-"+name, used)
		}
		all.addFigure("channel-of-cryptography", each["channel"]/each["cryptography"])
		all.addFigure("with-key-of-cryptography", each["channel-and-key"]/each["cryptography"])
	}
	all.reportMedians(b)
}

// timeConcurrentCalls makes so many calls at once, and returns the processor time that this process has used for them.
func timeConcurrentCalls(b *testing.B, clients int, call func() error) time.Duration {
	before := processorTime()
	var done sync.WaitGroup
	for range clients {
		done.Go(func() {
			if err := call(); err != nil {
				b.Error(err)
			}
		})
	}
	done.Wait()
	return processorTime() - before
}

// attestWithoutDownload makes new quotes, and sends each with the same collateral. Its download is no part of a channel.
func (s *site) attestWithoutDownload(app enclave.TEE) func(context.Context, [64]byte) (ratls.Evidence, error) {
	first, err := s.attesterFor(app)(s.t.Context(), [64]byte{})
	if err != nil {
		s.t.Fatal(err)
	}
	return func(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
		quote, err := app.Quote(ctx, reportData)
		return ratls.Evidence{Quote: quote, Collateral: first.Collateral}, err
	}
}

// bareCryptography returns the work that a new process's channel needs by its format: a TLS handshake with two certificates, the client's
// two new keys, its quote, and a signature of each side's boot. Each signature is checked once. The node's quote and the client's
// platform are known already. That makes five signatures, five verifications, two keys and one X25519MLKEM768 exchange. The server's
// goroutines stay, so that no stack has to grow.
func bareCryptography(b *testing.B) func() error {
	certificate := func() tls.Certificate {
		key, err := ratls.NewKey()
		if err != nil {
			b.Fatal(err)
		}
		template := &x509.Certificate{SerialNumber: big.NewInt(1)}
		der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
		if err != nil {
			b.Fatal(err)
		}
		return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
	}
	config := func() *tls.Config {
		return &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{certificate()}, ClientAuth: tls.RequireAnyClientCert,
			InsecureSkipVerify: true, SessionTicketsDisabled: true}
	}
	listener, err := tls.Listen("tcp", "127.0.0.1:0", config())
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { listener.Close() })
	for range ratls.DefaultMaxHandshakes / 4 { // as many as a node runs for one address
		go func() {
			for {
				c, err := listener.Accept()
				if err != nil {
					return
				}
				_, _ = c.Write([]byte{1}) // after the handshake; the client notices a failure
				c.Close()
			}
		}()
	}
	client, digest := config(), make([]byte, 32)
	return func() error {
		threads.GrowStack[[32 << 10]byte]() // as a dialer does
		c, err := tls.DialWithDialer(&net.Dialer{Timeout: time.Minute}, "tcp", listener.Addr().String(), client)
		if err != nil {
			return err
		}
		defer c.Close()
		if _, err := io.ReadFull(c, make([]byte, 1)); err != nil { // the server has checked the client
			return err
		}
		key, err := ratls.NewKey()
		if err != nil {
			return err
		}
		quote, err := ecdsa.SignASN1(rand.Reader, key, digest)
		public, boot, err2 := ed25519.GenerateKey(nil)
		if err := errors.Join(err, err2); err != nil {
			return err
		}
		if !ecdsa.VerifyASN1(&key.PublicKey, digest, quote) ||
			!ed25519.Verify(public, digest, ed25519.Sign(boot, digest)) || !ed25519.Verify(public, quote, ed25519.Sign(boot, quote)) {
			return errors.New("a signature is wrong")
		}
		return nil
	}
}
