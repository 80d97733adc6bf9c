//go:build linux

package guest

import (
	"context"
	"crypto/ecdh"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
)

// MaxKeys is how many keys one command gives.
const maxKeys = 64

// wanted is a key that a program shall have, as NAME=PLACE[,purpose=…][,format=…][,version=…|,keep=…][,record=…].
type wanted struct {
	name     string
	place    string // a file name, a variable or the id of a credential
	purpose  derive.Purpose
	format   string
	variable bool   // the place is a variable
	record   string // the path of the key record; empty if there is none

	selection     selection
	version       api.Version // of numberedVersion and keptVersion
	shortForm     bool        // of numberedVersion: the setting has no generation, and must agree with the key record
	recordsOfName []string    // of keptVersion: the records of the same command's keys with this name
	stillNumbered bool        // of keptVersion: the same command also asks for a version of the name by its number
	kept          *wanted     // the key of the same command that says which version the name keeps; usually nil
}

const defaultPurpose = "raw/32"

// versionsHelp ends the help of the commands that give keys to programs.
const versionsHelp = `

Give each key the settings version= and record=, as in --key db=db.key,version=1,record=/srv/db/key.record.

  version=N    the key version. A policy starts with version 1, and each 'claviger key rotate' adds one. No rotation or recovery changes
               the key that this setting gives
  record=PATH  the key record: a file that says which version the data has, and contains no secret. Put it beside the data, and back it
               up with the data. If restored data needs another key, the program does not get one

docs/how-to/rotation.md shows how to re-encrypt data with a new version. A key without version= keeps the version of its first request.
docs/reference/key-versions.md describes such keys, the setting keep=, and the other values of version=.

A file with purpose=age contains the identities of all versions, starting with the selected one.`

const wantedHelp = "NAME is the key's name. Settings: ',version=', ',record=', ',purpose=' as in 'claviger key' (default raw/32), and ',format=' raw, hex, base64 or pem"

// formats of keys. PEM is PKCS #8, for purposes that have one.
var formats = []string{"raw", "hex", "base64", "pem"}

// parseWanted reads the values of a flag.
func parseWanted(flag, format string, values []string) ([]wanted, error) {
	if len(values) > maxKeys {
		return nil, cli.Usagef("%s: %d keys requested, but the limit is %d", flag, len(values), maxKeys)
	}
	var all []wanted
	for _, value := range values {
		w, err := parseOne(value, format)
		if err != nil {
			return nil, cli.Usagef("%s %q: %w", flag, value, err)
		}
		if slices.ContainsFunc(all, func(other wanted) bool { return other.place == w.place }) {
			return nil, cli.Usagef("%s %q: %s is used twice", flag, value, w.place)
		}
		all = append(all, w)
	}
	return all, nil
}

func parseOne(value, format string) (w wanted, err error) {
	parts := strings.Split(value, ",")
	name, place, found := strings.Cut(parts[0], "=")
	if !found || name == "" || place == "" {
		return w, fmt.Errorf("expected NAME=FILE, as in db=db.key")
	}
	purpose := defaultPurpose
	w = wanted{name: name, place: place, format: format}
	for _, part := range parts[1:] {
		switch key, value, _ := strings.Cut(part, "="); key {
		case "purpose":
			purpose = value
		case "format":
			w.format = value
		case "record":
			if err := w.setRecord(value); err != nil {
				return w, err
			}
		case "version", "keep":
			if err := w.selectVersion(key, value); err != nil {
				return w, err
			}
		default:
			return w, fmt.Errorf("unknown setting %q; use purpose=, format=, version=, keep= or record=", part)
		}
	}
	if !slices.Contains(formats, w.format) {
		return w, fmt.Errorf("unknown format %q; use one of %s", w.format, strings.Join(formats, ", "))
	}
	w.purpose, err = derive.ParsePurpose(purpose)
	if err == nil && w.format == "pem" && w.purpose != derive.X25519 && w.purpose != derive.Ed25519 && w.purpose != derive.P256 {
		err = fmt.Errorf("format=pem needs purpose=p256, ed25519 or x25519")
	}
	return w, err
}

// fileName refuses places that are no plain file names.
func fileName(flag string, places []string) error {
	for _, place := range places {
		if place != filepath.Base(place) || place == "." || place == ".." || place == "/" || len(place) > 255 {
			return cli.Usagef("%s: %q is not a plain file name: all files go into $CLAVIGER_KEYS, so omit the directory", flag, place)
		}
	}
	return nil
}

// oneEach refuses version=all where a key is not a file.
func oneEach(flag string, all []wanted) error {
	for _, w := range all {
		if w.selection == allVersions {
			return cli.Usagef("%s: version=all writes several files, so only 'claviger run --key' supports it; list each version that %s needs", flag, w.place)
		}
	}
	return nil
}

// files asks for a key within the timeout, and returns its files as the program shall see them. Clear them after use.
func (k *session) files(ctx context.Context, w wanted) (files map[string][]byte, err error) {
	err = k.within(ctx, func(ctx context.Context) (err error) {
		files, err = k.contents(ctx, &w)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("key %s: %w", w.name, err)
	}
	return files, nil
}

// get is files for a key that has one place.
func (k *session) get(ctx context.Context, w wanted) ([]byte, error) {
	files, err := k.files(ctx, w)
	return files[w.place], err
}

func (w *wanted) write(key secret.Key) ([]byte, error) {
	if w.purpose == derive.Age {
		id, err := derive.AgeIdentity(key)
		if err != nil {
			return nil, err
		}
		return []byte(id.String() + "\n"), nil
	}
	raw := key.Reveal()
	switch w.format {
	case "hex":
		defer clear(raw)
		return hex.AppendEncode(nil, raw), nil
	case "base64":
		defer clear(raw)
		return base64.StdEncoding.AppendEncode(nil, raw), nil
	case "pem":
		defer clear(raw)
		return w.pem(raw)
	}
	return raw, nil
}

func (w *wanted) pem(raw []byte) ([]byte, error) {
	var private any
	var err error
	switch w.purpose {
	case derive.X25519:
		private, err = ecdh.X25519().NewPrivateKey(raw)
	case derive.P256:
		private, err = ecdsa.ParseRawPrivateKey(elliptic.P256(), raw)
	default:
		private = ed25519.NewKeyFromSeed(raw)
	}
	if err != nil {
		return nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		return nil, err
	}
	defer clear(der)
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), nil
}
