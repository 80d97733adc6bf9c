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

// maxKeys limits the number of values of each flag for keys or secrets.
const maxKeys = 64

// keySpec describes a key for a program. Its syntax is NAME=DESTINATION[,purpose=…][,format=…][,version=…|,keep=…][,record=…].
type keySpec struct {
	name        string
	destination string // a file name, an environment variable or a credential ID
	purpose     derive.Purpose
	format      string
	variable    bool   // the destination is an environment variable
	record      string // the path of the key record, a file that says which key version the data uses; empty if there is none

	selection selection // how the version is chosen: pinnedVersion, numberedVersion, keptVersion, and so on
	// version is set for numberedVersion and keptVersion.
	version api.Version
	// shortForm is set for a numberedVersion without a generation. Such a version must agree with the key record.
	shortForm bool

	// linkKeySpecs sets the remaining fields, from the command's keys that have the same name.

	recordsOfName []string // for keptVersion: the record paths of all those keys
	stillNumbered bool     // for keptVersion: one of those keys still requests a version by number
	kept          *keySpec // for pinnedVersion and allVersions: the key with keep=, if there is one
}

const defaultPurpose = "raw/32"

// versionsHelp is appended to the help of the commands that provide keys to programs.
const versionsHelp = `

Give each key the settings version= and record=, as in --key db=db.key,version=1,record=/srv/db/key.record.

  version=N    the key version. A policy starts with version 1, and each 'claviger key rotate' adds one. No rotation or recovery changes
               the key that this setting gives
  record=PATH  the key record: a file that says which version the data has, and contains no secret. Put it beside the data, and back it
               up with the data. If restored data needs another key, the program does not get one

docs/how-to/rotation.md shows how to re-encrypt data with a new version. A key without version= keeps the version of its first request.
docs/reference/key-versions.md describes such keys, the setting keep=, and the other values of version=.

A file with purpose=age contains the identities of all versions, starting with the selected one.`

const keySpecHelp = "NAME is the key's name. Settings: ',version=', ',record=', ',purpose=' as in 'claviger key' (default raw/32), and ',format=' raw, hex, base64 or pem"

// formats lists the encodings of a key. PEM is PKCS #8, and is available only for asymmetric keys.
var formats = []string{"raw", "hex", "base64", "pem"}

// parseKeySpecs parses the values of a flag. A value without the setting format= gets defaultFormat.
func parseKeySpecs(flag, defaultFormat string, values []string) ([]keySpec, error) {
	if len(values) > maxKeys {
		return nil, cli.Usagef("%s: %d keys requested, but the limit is %d", flag, len(values), maxKeys)
	}
	var all []keySpec
	for _, value := range values {
		spec, err := parseKeySpec(value, defaultFormat)
		if err != nil {
			return nil, cli.Usagef("%s %q: %w", flag, value, err)
		}
		if slices.ContainsFunc(all, func(other keySpec) bool { return other.destination == spec.destination }) {
			return nil, cli.Usagef("%s %q: %s is used twice", flag, value, spec.destination)
		}
		all = append(all, spec)
	}
	return all, nil
}

func parseKeySpec(value, defaultFormat string) (spec keySpec, err error) {
	parts := strings.Split(value, ",")
	name, destination, found := strings.Cut(parts[0], "=")
	if !found || name == "" || destination == "" {
		return spec, fmt.Errorf("expected NAME=FILE, as in db=db.key")
	}
	purpose := defaultPurpose
	spec = keySpec{name: name, destination: destination, format: defaultFormat}
	for _, part := range parts[1:] {
		setting, argument, _ := strings.Cut(part, "=")
		switch setting {
		case "purpose":
			purpose = argument
		case "format":
			spec.format = argument
		case "record":
			if err := spec.setRecord(argument); err != nil {
				return spec, err
			}
		case "version", "keep":
			if err := spec.selectVersion(setting, argument); err != nil {
				return spec, err
			}
		default:
			return spec, fmt.Errorf("unknown setting %q; use purpose=, format=, version=, keep= or record=", part)
		}
	}
	if !slices.Contains(formats, spec.format) {
		return spec, fmt.Errorf("unknown format %q; use one of %s", spec.format, strings.Join(formats, ", "))
	}
	spec.purpose, err = derive.ParsePurpose(purpose)
	if err != nil {
		return spec, err
	}
	supportsPEM := spec.purpose == derive.X25519 || spec.purpose == derive.Ed25519 || spec.purpose == derive.P256
	if spec.format == "pem" && !supportsPEM {
		return spec, fmt.Errorf("format=pem needs purpose=p256, ed25519 or x25519")
	}
	return spec, nil
}

// checkFileNames refuses names that are not plain file names.
func checkFileNames(flag string, names []string) error {
	const maxFileName = 255 // bytes
	for _, name := range names {
		isDirectory := name == "." || name == ".." || name == "/"
		if name != filepath.Base(name) || isDirectory || len(name) > maxFileName {
			return cli.Usagef("%s: %q is not a plain file name: all files go into $CLAVIGER_KEYS, so omit the directory", flag, name)
		}
	}
	return nil
}

// checkSingleVersions refuses version=all. It is for flags whose destination can hold only one key.
func checkSingleVersions(flag string, all []keySpec) error {
	for _, spec := range all {
		if spec.selection == allVersions {
			return cli.Usagef("%s: version=all writes several files, so only 'claviger run --key' supports it; list each version that %s needs",
				flag, spec.destination)
		}
	}
	return nil
}

// fetchKeyFiles requests a key under the session's timeout. It returns a map from file name to content, because version=all
// yields several files. The caller should clear the contents after use.
func (sess *session) fetchKeyFiles(ctx context.Context, spec keySpec) (files map[string][]byte, err error) {
	err = sess.withTimeout(ctx, func(ctx context.Context) (err error) {
		files, err = sess.buildKeyFiles(ctx, &spec)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("key %s: %w", spec.name, err)
	}
	return files, nil
}

// fetchKey is like fetchKeyFiles, for a key that has a single destination.
func (sess *session) fetchKey(ctx context.Context, spec keySpec) ([]byte, error) {
	files, err := sess.fetchKeyFiles(ctx, spec)
	return files[spec.destination], err
}

// encodeKey returns a key in the requested format. An age key is always encoded as an age identity.
func (spec *keySpec) encodeKey(key secret.Key) ([]byte, error) {
	if spec.purpose == derive.Age {
		id, err := derive.AgeIdentity(key)
		if err != nil {
			return nil, err
		}
		return []byte(id.String() + "\n"), nil
	}
	raw := key.Reveal()
	switch spec.format {
	case "hex":
		defer clear(raw)
		return hex.AppendEncode(nil, raw), nil
	case "base64":
		defer clear(raw)
		return base64.StdEncoding.AppendEncode(nil, raw), nil
	case "pem":
		defer clear(raw)
		return spec.encodePEM(raw)
	}
	return raw, nil
}

func (spec *keySpec) encodePEM(raw []byte) ([]byte, error) {
	var private any
	var err error
	switch spec.purpose {
	case derive.X25519:
		private, err = ecdh.X25519().NewPrivateKey(raw)
	case derive.P256:
		private, err = ecdsa.ParseRawPrivateKey(elliptic.P256(), raw)
	default: // Ed25519, the only other purpose that parseKeySpec allows with PEM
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
