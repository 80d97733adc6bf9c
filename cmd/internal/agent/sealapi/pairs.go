package sealapi

import (
	"context"
	"errors"

	"github.com/claviger/claviger/enclave/seal"
)

func (s *Server) sign(ctx context.Context, c *call) ([]byte, error) {
	jws, version, err := c.keys.Sign(ctx, c.item, c.body)
	if err != nil {
		return nil, err
	}
	traceVersion(ctx, version)
	return []byte(jws), nil
}

func (s *Server) decrypt(ctx context.Context, c *call) ([]byte, error) {
	plaintext, version, err := c.keys.Decrypt(ctx, c.item, c.body)
	if err != nil {
		return nil, err
	}
	traceVersion(ctx, version)
	return plaintext, nil
}

func (s *Server) awaitDecrypting(ctx context.Context, c *call) error {
	plaintext, _, err := c.keys.Decrypt(ctx, c.item, c.body)
	clear(plaintext)
	if errors.Is(err, seal.ErrDamaged) { // the start of a file looks truncated
		return nil
	}
	return err
}

func (s *Server) identity(ctx context.Context, c *call) ([]byte, error) {
	identity, err := c.keys.PrintableIdentity(ctx, c.item, c.number)
	if err != nil {
		return nil, err
	}
	traceVersion(ctx, c.number)
	return []byte(identity.String()), nil
}

func (s *Server) encrypt(ctx context.Context, c *call) ([]byte, error) {
	file, version, err := c.keys.Encrypt(ctx, c.item, c.body)
	if err != nil {
		return nil, err
	}
	traceVersion(ctx, version)
	return file, nil
}

func (s *Server) awaitEncrypting(ctx context.Context, c *call) error {
	_, err := c.keys.Recipient(ctx, c.item)
	return err
}

func (s *Server) recipient(ctx context.Context, c *call) ([]byte, error) {
	recipient, err := c.keys.Recipient(ctx, c.item)
	return []byte(recipient), err
}

func (s *Server) jwks(ctx context.Context, c *call) ([]byte, error) {
	return c.keys.JWKS(ctx, c.item)
}
