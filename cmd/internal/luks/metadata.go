//go:build linux

package luks

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/claviger/claviger/internal/strictjson"
)

// ErrHeader says that a header describes something else than this package makes. The host may have written it.
var ErrHeader = errors.New("the disk's LUKS2 header has unexpected settings, so the disk was not opened; the host may have changed it")

// The one way in which volumes are encrypted, and the two in which they are protected against changes.
const (
	cipher       = "aes-xts-plain64"
	cipherKey    = 64 // bytes: two AES-256 keys
	integrity    = "hmac(sha256)"
	integrityKey = 32
	hash         = "sha256"
	offset       = "16777216" // where data begin: HeaderSize
	depth        = 8          // of nested JSON
	leastRounds  = 1000       // of PBKDF2; keys have 256 bits, so more would only take time
	mostRounds   = 1 << 24    // seconds; cryptsetup chooses the rounds of a digest by the speed of the machine
)

// metadata is the JSON part of a header as cryptsetup prints it. Members that are not here are refused: each may weaken the volume.
type metadata struct {
	Keyslots map[string]keyslot         `json:"keyslots"`
	Tokens   map[string]json.RawMessage `json:"tokens"`
	Segments map[string]segment         `json:"segments"`
	Digests  map[string]digest          `json:"digests"`
	Config   struct {
		JSONSize     string `json:"json_size"`
		KeyslotsSize string `json:"keyslots_size"`
	} `json:"config"`
}

type keyslot struct {
	Type     string `json:"type"`
	KeySize  int    `json:"key_size"`
	Priority *int   `json:"priority,omitempty"`
	AF       struct {
		Type    string `json:"type"`
		Stripes int    `json:"stripes"`
		Hash    string `json:"hash"`
	} `json:"af"`
	Area struct {
		Type       string `json:"type"`
		Offset     string `json:"offset"`
		Size       string `json:"size"`
		Encryption string `json:"encryption"`
		KeySize    int    `json:"key_size"`
	} `json:"area"`
	KDF kdf `json:"kdf"`
}

type kdf struct {
	Type       string `json:"type"`
	Hash       string `json:"hash,omitempty"`
	Iterations int    `json:"iterations,omitempty"`
	Time       int    `json:"time,omitempty"`
	Memory     int    `json:"memory,omitempty"`
	CPUs       int    `json:"cpus,omitempty"`
	Salt       string `json:"salt"`
}

type segment struct {
	Type       string `json:"type"`
	Offset     string `json:"offset"`
	Size       string `json:"size"`
	IVTweak    string `json:"iv_tweak"`
	Encryption string `json:"encryption"`
	SectorSize int    `json:"sector_size"`
	Integrity  *struct {
		Type              string `json:"type"`
		JournalEncryption string `json:"journal_encryption"`
		JournalIntegrity  string `json:"journal_integrity"`
	} `json:"integrity,omitempty"`
}

type digest struct {
	Type       string   `json:"type"`
	Keyslots   []string `json:"keyslots"`
	Segments   []string `json:"segments"`
	Hash       string   `json:"hash"`
	Iterations int      `json:"iterations"`
	Salt       string   `json:"salt"`
	Digest     string   `json:"digest"`
}

// parseMetadata reads what cryptsetup prints of a header, and refuses all that would protect the data less than Format does.
func parseMetadata(raw []byte) (*metadata, error) {
	// Strictly: encoding/json would take "Segments" for "segments", which cryptsetup does not.
	var m metadata
	if err := strictjson.Decode(raw, depth, &m); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrHeader, err)
	}
	if err := m.check(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrHeader, err)
	}
	return &m, nil
}

func (m *metadata) check() error {
	s, one := m.Segments["0"]
	if !one || len(m.Segments) != 1 {
		return fmt.Errorf("it has %d segments, want one", len(m.Segments))
	}
	if s.Type != "crypt" || s.Offset != offset || s.Size != "dynamic" || s.IVTweak != "0" || s.Encryption != cipher {
		return fmt.Errorf("data are encrypted with %.40q at %.20q, want %s at %s", s.Encryption, s.Offset, cipher, offset)
	}
	size := cipherKey
	if i := s.Integrity; i != nil {
		if i.Type != integrity || i.JournalEncryption != "none" || i.JournalIntegrity != "none" {
			return fmt.Errorf("integrity by %.40q, want %s", i.Type, integrity)
		}
		size += integrityKey
	}
	if len(m.Keyslots) == 0 {
		return errors.New("it has no key slots")
	}
	for _, name := range slices.Sorted(maps.Keys(m.Keyslots)) {
		if err := m.Keyslots[name].check(size); err != nil {
			return fmt.Errorf("key slot %.10s: %w", name, err)
		}
	}
	d, one := m.Digests["0"]
	if !one || len(m.Digests) != 1 || !slices.Equal(d.Segments, []string{"0"}) {
		return fmt.Errorf("it has %d digests, want one of the segment", len(m.Digests))
	}
	return d.check()
}

// check refuses slots whose content somebody could make without the key that opens them.
func (k keyslot) check(size int) error {
	switch {
	case k.Type != "luks2" || k.KeySize != size:
		return fmt.Errorf("it is of type %.20q with %d bytes, want luks2 with %d", k.Type, k.KeySize, size)
	case k.AF.Type != "luks1" || k.AF.Stripes != 4000 || k.AF.Hash != hash:
		return errors.New("it has unexpected anti-forensic splitter settings")
	case k.Area.Type != "raw" || k.Area.Encryption != cipher || k.Area.KeySize != cipherKey:
		return fmt.Errorf("it is encrypted with %.40q, want %s", k.Area.Encryption, cipher)
	}
	switch k.KDF.Type {
	case "pbkdf2":
		if (k.KDF.Hash != hash && k.KDF.Hash != "sha512") || k.KDF.Iterations < leastRounds {
			return fmt.Errorf("its key is derived with %d rounds of %.20q", k.KDF.Iterations, k.KDF.Hash)
		}
	case "argon2i", "argon2id": // of people's passphrases
	default:
		return fmt.Errorf("its key is derived with %.20q", k.KDF.Type)
	}
	return salted(k.KDF.Salt)
}

// quick refuses work that the host could choose for the guest: hours, or gigabytes of memory.
func (k kdf) quick() error {
	if k.Type != "pbkdf2" || k.Iterations > mostRounds {
		return fmt.Errorf("the key of its slot is derived with %d rounds of %.20q", k.Iterations, k.Type)
	}
	return nil
}

func (d digest) check() error {
	sum, err := base64.StdEncoding.DecodeString(d.Digest)
	if err != nil || len(sum) != 32 || d.Type != "pbkdf2" || d.Hash != hash || d.Iterations < leastRounds || d.Iterations > mostRounds {
		return errors.New("the volume key's digest has an unexpected type")
	}
	return salted(d.Salt)
}

func salted(text string) error {
	if salt, err := base64.StdEncoding.DecodeString(text); err != nil || len(salt) < 16 {
		return errors.New("it has a short salt")
	}
	return nil
}

// slot returns the number of a slot for cryptsetup's flags.
func slot(name string) (string, error) {
	n, err := strconv.ParseUint(name, 10, 5)
	if err != nil {
		return "", fmt.Errorf("%w: there is no key slot %.10q", ErrHeader, name)
	}
	return strconv.FormatUint(n, 10), nil
}
