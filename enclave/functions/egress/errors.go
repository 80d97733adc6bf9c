package egress

import (
	"compress/flate"
	"compress/gzip"
	"compress/zlib"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"os"
	"syscall"

	"github.com/claviger/claviger/enclave/functions/engine"
)

// explain says why a request to a listed server failed, so that its developer can do
// something, and tells nothing of the machine's network: no addresses, and nothing at
// all of those that may not be reached.
func explain(ctx context.Context, to origin, err error) error {
	if refusal, ok := errors.AsType[*engine.FetchError](err); ok {
		return refusal
	}
	if cause := context.Cause(ctx); cause != nil {
		if refusal, ok := errors.AsType[*engine.FetchError](cause); ok {
			return refusal
		}
		return cause
	}
	return refuse(to.String() + " " + reason(err))
}

func reason(err error) string {
	if text := certificate(err); text != "" {
		return text
	}
	var (
		dns    *net.DNSError
		record tls.RecordHeaderError
		alert  tls.AlertError
		flated flate.CorruptInputError
		wait   interface{ Timeout() bool }
	)
	switch {
	case errors.Is(err, errPrivate):
		return "has no public address: ask the operator of this function host to add it to `fetch.private`, and list it in project.yaml without a wildcard"
	case errors.Is(err, errNoAddress), errors.As(err, &dns) && dns.IsNotFound:
		return "has no address: check the spelling of the host name"
	case errors.As(err, &dns):
		return "could not be looked up: the function host's DNS server failed"
	case errors.Is(err, syscall.ECONNREFUSED):
		return "refuses connections"
	case errors.As(err, &wait) && wait.Timeout(), errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		return "did not respond in time"
	case errors.As(err, &record):
		return "does not speak TLS at this port"
	case errors.As(err, &alert):
		return "aborted the TLS handshake: it may require TLS below 1.2 or a client certificate"
	case errors.Is(err, gzip.ErrHeader), errors.Is(err, gzip.ErrChecksum), errors.Is(err, zlib.ErrHeader), errors.Is(err, zlib.ErrChecksum), errors.As(err, &flated):
		return "sent a body that does not decompress"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE), errors.Is(err, net.ErrClosed):
		return "closed the connection before its response was complete"
	}
	if _, ok := errors.AsType[*net.OpError](err); ok {
		return "cannot be reached"
	}
	return "sent no HTTP/1.1 response with at most 64 KiB of headers"
}

// certificate says what is wrong with the server's certificate, if that is the reason.
func certificate(err error) string {
	var (
		name    x509.HostnameError
		unknown x509.UnknownAuthorityError
		invalid x509.CertificateInvalidError
		other   *tls.CertificateVerificationError
	)
	switch {
	case errors.As(err, &name):
		return "has a certificate for another name"
	case errors.As(err, &unknown):
		return "has a certificate that is not signed by a public authority"
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return "has a certificate that has expired or is not valid yet, by the clock of the function host"
	case errors.As(err, &other):
		return "has a certificate that is not valid"
	}
	return ""
}
