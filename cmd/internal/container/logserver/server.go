// Package logserver serves the state and the logs of a guest's containers to the readers that its measured manifest names.
// It only reads. Package logapi defines the protocol. See DESIGN.md.
package logserver

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/cmd/internal/container/logapi"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds/govern"
)

const (
	maxRequests         = 8 // of all readers at once; each runs a journalctl
	maxHeader           = 16 << 10
	certificateInterval = 2 * time.Second
)

// unauthenticatedBounds limits what clients without a reader's key can make the guest do.
var unauthenticatedBounds = httpserver.Bounds{Conns: 64, Rate: 10, Burst: 50}

// Config describes the guest. All fields are required.
type Config struct {
	Application     *container.Application
	CertificateFile string // has the key and the chain, and may be missing at times
	ConditionsDir   string // where the launchers publish the conditions that their services meet
	// Command prepares a call of journalctl or systemctl, as exec.CommandContext does.
	Command func(ctx context.Context, program string, args ...string) *exec.Cmd
	Log     *slog.Logger // must not reach the host
}

type server struct {
	Config
	readers     []govern.Key
	slots       chan struct{} // has an element for each running request
	certificate atomic.Pointer[tls.Certificate]
}

// Serve answers requests until ctx ends. It closes the listener.
func Serve(ctx context.Context, listener net.Listener, config Config) error {
	defer listener.Close()
	s := &server{Config: config, slots: make(chan struct{}, maxRequests)}
	for _, text := range config.Application.LogReaders {
		key, err := govern.ParseKey(text)
		if err != nil {
			return fmt.Errorf("a log reader of the manifest: %w", err)
		}
		s.readers = append(s.readers, key)
	}

	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s.reloadCertificate()
	watching.Go(func() {
		for pause.For(ctx, certificateInterval) == nil {
			s.reloadCertificate()
		}
	})
	err := s.httpServer().Serve(ctx, listener)
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

func (s *server) httpServer() httpserver.Server {
	routes := http.NewServeMux()
	routes.HandleFunc("GET "+logapi.ServicesPath, s.serveServices)
	routes.HandleFunc("GET "+logapi.LogsPath, s.serveLogs)
	return httpserver.Server{
		Handler: s.requireReader(routes),
		Log:     s.Log,
		Quiet:   true,
		AtOnce:  true,
		Bounds:  unauthenticatedBounds,
		Header:  maxHeader,
		TLS: &tls.Config{
			MinVersion:             tls.VersionTLS13,
			GetCertificate:         s.currentCertificate,
			ClientAuth:             tls.RequireAnyClientCert,
			SessionTicketsDisabled: true,
		},
	}
}

// reloadCertificate keeps the previous certificate if the agent has removed its files, as it does after a revocation or a long outage
// of the cluster. The logs are needed most at those times, and it is for the reader to decide whether to accept the certificate.
func (s *server) reloadCertificate() {
	both, err := os.ReadFile(s.CertificateFile)
	if err != nil {
		return
	}
	defer clear(both)
	if certificate, err := tls.X509KeyPair(both, both); err == nil {
		s.certificate.Store(&certificate)
	}
}

func (s *server) currentCertificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	s.reloadCertificate()
	if certificate := s.certificate.Load(); certificate != nil {
		return certificate, nil
	}
	return nil, errors.New("the cluster has not issued a certificate yet")
}

// requireReader passes on only the requests of readers. It does not log refusals, which could push the services' logs out of the journal.
func (s *server) requireReader(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Connection", "close")
		reader, err := s.identifyReader(r)
		if err != nil {
			httpserver.Refuse(w, http.StatusForbidden, "denied", err.Error())
			return
		}
		select {
		case s.slots <- struct{}{}:
			defer func() { <-s.slots }()
		default:
			httpserver.Refuse(w, http.StatusTooManyRequests, "busy", fmt.Sprintf("it serves %d requests already; end one, or try again later", maxRequests))
			return
		}
		httpserver.GuestOf(r.Context()).Exempt() // unauthenticated connections must not evict this one
		s.Log.Info("request", "reader", reader.Fingerprint(), "path", r.URL.Path)
		next.ServeHTTP(w, r)
	})
}

func (s *server) identifyReader(r *http.Request) (govern.Key, error) {
	signature, err := base64.StdEncoding.DecodeString(r.Header.Get(logapi.SignatureHeader))
	if err != nil {
		return govern.Key{}, govern.ErrSignature
	}
	signer, err := govern.Verify(logapi.Statement(r.TLS.PeerCertificates[0]), signature)
	if err != nil {
		return govern.Key{}, err
	}
	for _, reader := range s.readers {
		if bytes.Equal(reader.Wire, signer.Wire) {
			return reader, nil
		}
	}
	return govern.Key{}, fmt.Errorf("the key %s is not in the image's x-claviger.log_readers; use another key, or add this one and build a new image",
		signer.Fingerprint())
}

func (s *server) serveServices(w http.ResponseWriter, r *http.Request) {
	streamValues(w, func(send func(logapi.Service) error) error { return s.listServices(r.Context(), send) })
}

func (s *server) serveLogs(w http.ResponseWriter, r *http.Request) {
	query, err := logapi.ParseQuery(r.URL.Query())
	if err != nil {
		httpserver.Refuse(w, http.StatusBadRequest, "bad_request", err.Error())
		return
	}
	matches, err := s.matchesFor(query)
	if err != nil {
		httpserver.Refuse(w, http.StatusBadRequest, "bad_request", err.Error())
		return
	}
	streamValues(w, func(send func(logapi.Entry) error) error { return s.readJournal(r.Context(), query, matches, send) })
}
