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
	"slices"
	"syscall"

	"github.com/claviger/claviger/enclave/functions/engine"
)

// explainFailure converts the error of a request to a listed server into one that the script's developer can act on. It
// reveals nothing about the machine's network: it contains no addresses, and no details about those that are not allowed.
func explainFailure(ctx context.Context, to origin, err error) error {
	if refusal, ok := errors.AsType[*engine.FetchError](err); ok {
		return refusal
	}
	if cause := context.Cause(ctx); cause != nil {
		if refusal, ok := errors.AsType[*engine.FetchError](cause); ok {
			return refusal
		}
		return cause
	}
	return fetchError(to.String() + " " + describeError(err))
}

// describeError returns the rest of a sentence whose subject is the server.
func describeError(err error) string {
	if text := describeCertificateError(err); text != "" {
		return text
	}
	var (
		dns     *net.DNSError
		record  tls.RecordHeaderError
		alert   tls.AlertError
		corrupt flate.CorruptInputError
		timeout interface{ Timeout() bool }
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
	case errors.As(err, &timeout) && timeout.Timeout(), isAnyOf(err, context.DeadlineExceeded, os.ErrDeadlineExceeded):
		return "did not respond in time"
	case errors.As(err, &record):
		return "does not speak TLS at this port"
	case errors.As(err, &alert):
		return "aborted the TLS handshake: it may require TLS below 1.2 or a client certificate"
	case isAnyOf(err, gzip.ErrHeader, gzip.ErrChecksum, zlib.ErrHeader, zlib.ErrChecksum), errors.As(err, &corrupt):
		return "sent a body that does not decompress"
	case isAnyOf(err, io.EOF, io.ErrUnexpectedEOF, syscall.ECONNRESET, syscall.EPIPE, net.ErrClosed):
		return "closed the connection before its response was complete"
	}
	if _, ok := errors.AsType[*net.OpError](err); ok {
		return "cannot be reached"
	}
	return "sent no HTTP/1.1 response with at most 64 KiB of headers"
}

func isAnyOf(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// describeCertificateError is describeError for an invalid server certificate. It returns "" for any other error.
func describeCertificateError(err error) string {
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
