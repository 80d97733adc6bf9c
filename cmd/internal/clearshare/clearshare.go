// Package clearshare reads and writes shares of a recovery key that are not encrypted. The production node does not link it.
package clearshare

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"

	"github.com/claviger/claviger/cmd/internal/kdsd"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds"
)

// MaxFile bounds a file with one share of a recovery key, in bytes.
const MaxFile = 4 << 10

// errFile does not repeat what is in the file.
var errFile = errors.New("not a share of a recovery key: want the hexadecimal digits that were written at bootstrap")

// Parse reads one share as Write writes it.
func Parse(text []byte) (kds.Share, error) {
	if len(text) > MaxFile {
		return kds.Share{}, errFile
	}
	text = bytes.TrimSpace(text)
	raw := make([]byte, hex.DecodedLen(len(text)))
	defer clear(raw)
	if _, err := hex.Decode(raw, text); err != nil {
		return kds.Share{}, errFile
	}
	return kds.ParseShare(raw)
}

// Write returns a genesis' Shares that writes each share in the clear to a file of its own below dir. It is for
// simulated clusters: whoever reads enough of the files has the roots of the cluster.
func Write(dir string, log *slog.Logger) func([]kds.Share) error {
	return func(shares []kds.Share) error {
		if err := kdsd.SetAside(dir, log); err != nil {
			return err
		}
		if err := durable.MkdirAll(dir, 0o700); err != nil {
			return err
		}
		for _, s := range shares {
			if err := writeShare(filepath.Join(dir, fmt.Sprintf("share-%d.hex", s.Index)), s); err != nil {
				return err
			}
		}
		log.Info("wrote the shares of the recovery key unencrypted (simulator only); give each to a different operator", "directory", dir, "shares", len(shares))
		return nil
	}
}

func writeShare(name string, s kds.Share) error {
	raw, err := s.Reveal()
	if err != nil {
		return err
	}
	defer clear(raw)
	text := append(hex.AppendEncode(nil, raw), '\n')
	defer clear(text)
	return durable.Create(name, text, 0o600)
}
