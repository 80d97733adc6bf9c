package key

import (
	"crypto/ecdh"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"io"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
)

// printPEM prints a public key as SubjectPublicKeyInfo.
func printPEM(s *cli.Streams, reply api.PublicKeyReply) (err error) {
	var public any
	switch reply.Purpose {
	case derive.P256.String():
		public, err = ecdh.P256().NewPublicKey(reply.PublicKey)
	case derive.X25519.String():
		public, err = ecdh.X25519().NewPublicKey(reply.PublicKey)
	default:
		public = ed25519.PublicKey(reply.PublicKey)
	}
	if err != nil {
		return err
	}
	der, err := x509.MarshalPKIXPublicKey(public)
	if err != nil {
		return err
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})
	out := struct {
		api.PublicKeyReply
		PEM string `json:"pem"`
	}{reply, string(text)}
	return s.Print(out, func(w io.Writer) { _, _ = w.Write(text) }) // Print reports a failed write
}
