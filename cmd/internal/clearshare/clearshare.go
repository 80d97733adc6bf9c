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

// MaxFile is the size limit of a file with one share, in bytes.
const MaxFile = 4 << 10

// errFile deliberately does not quote the file, which may contain a secret.
var errFile = errors.New("not a share of a recovery key: want the hexadecimal digits that were written at bootstrap")

// Parse decodes one share in the format of Write. It ignores white space, because a share that was kept on paper comes
// back in lines or in groups of digits.
func Parse(text []byte) (kds.Share, error) {
	if len(text) > MaxFile {
		return kds.Share{}, errFile
	}
	text = bytes.Join(bytes.Fields(text), nil)
	defer clear(text)
	raw := make([]byte, hex.DecodedLen(len(text)))
	defer clear(raw)
	if _, err := hex.Decode(raw, text); err != nil {
		return kds.Share{}, errFile
	}
	return kds.ParseShare(raw)
}

// Write returns a function for node.Genesis.Shares that writes each share, unencrypted, to its own file in dir. Use it only
// for simulated clusters, because anyone who reads a threshold of the files can decrypt the cluster's root secrets.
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
		log.Info("wrote the shares of the recovery key unencrypted (simulator only); give each to a different operator",
			"directory", dir, "shares", len(shares))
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
