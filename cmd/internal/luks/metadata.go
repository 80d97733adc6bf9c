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

// ErrHeader means that a header has settings that this package does not produce. The host may have written it.
var ErrHeader = errors.New("the disk's LUKS2 header has unexpected settings, so the disk was not opened; the host may have changed it")

// The only settings that a volume may have. Integrity protection is optional.
const (
	cipher           = "aes-xts-plain64"
	cipherKeySize    = 64 // bytes: two AES-256 keys
	integrity        = "hmac(sha256)"
	integrityKeySize = 32
	hash             = "sha256"
	dataOffset       = "16777216" // HeaderSize, as the metadata spells it
	afStripes        = 4000       // of the anti-forensic splitter
	digestSize       = 32
	minSaltSize      = 16

	// minIterations is enough for PBKDF2, because the keys have 256 bits of entropy. More would only cost time.
	minIterations = 1000
	// maxIterations takes some seconds. It is this high because cryptsetup chooses the iterations of a digest by the speed
	// of the machine.
	maxIterations = 1 << 24
)

// maxJSONDepth limits the nesting of the metadata and of tokens.
const maxJSONDepth = 8

// metadata is the JSON part of a header, as cryptsetup prints it. Unknown members are refused, because any of them could
// weaken the volume.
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

// parseMetadata parses the metadata that cryptsetup prints. It refuses any setting that protects the data less than Format
// does.
func parseMetadata(raw []byte) (*metadata, error) {
	// Decode strictly: encoding/json would accept "Segments" for "segments", but cryptsetup does not.
	var m metadata
	if err := strictjson.Decode(raw, maxJSONDepth, &m); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrHeader, err)
	}
	if err := m.check(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrHeader, err)
	}
	return &m, nil
}

func (m *metadata) check() error {
	s, found := m.Segments["0"]
	if !found || len(m.Segments) != 1 {
		return fmt.Errorf("it has %d segments, want one", len(m.Segments))
	}
	expectedLayout := s.Offset == dataOffset && s.Size == "dynamic"
	expectedCipher := s.Type == "crypt" && s.IVTweak == "0" && s.Encryption == cipher
	if !expectedLayout || !expectedCipher {
		return fmt.Errorf("data are encrypted with %.40q at %.20q, want %s at %s", s.Encryption, s.Offset, cipher, dataOffset)
	}
	volumeKeySize := cipherKeySize
	if i := s.Integrity; i != nil {
		if i.Type != integrity || i.JournalEncryption != "none" || i.JournalIntegrity != "none" {
			return fmt.Errorf("integrity by %.40q, want %s", i.Type, integrity)
		}
		volumeKeySize += integrityKeySize
	}

	if len(m.Keyslots) == 0 {
		return errors.New("it has no key slots")
	}
	for _, name := range slices.Sorted(maps.Keys(m.Keyslots)) {
		if err := m.Keyslots[name].check(volumeKeySize); err != nil {
			return fmt.Errorf("key slot %.10s: %w", name, err)
		}
	}

	d, found := m.Digests["0"]
	if !found || len(m.Digests) != 1 || !slices.Equal(d.Segments, []string{"0"}) {
		return fmt.Errorf("it has %d digests, want one of the segment", len(m.Digests))
	}
	return d.check()
}

// check refuses a slot whose content an attacker could forge without the key that opens it. It expects a volume key of
// volumeKeySize bytes.
func (k keyslot) check(volumeKeySize int) error {
	switch {
	case k.Type != "luks2" || k.KeySize != volumeKeySize:
		return fmt.Errorf("it is of type %.20q with %d bytes, want luks2 with %d", k.Type, k.KeySize, volumeKeySize)
	case k.AF.Type != "luks1" || k.AF.Stripes != afStripes || k.AF.Hash != hash:
		return errors.New("it has unexpected anti-forensic splitter settings")
	case k.Area.Type != "raw" || k.Area.Encryption != cipher || k.Area.KeySize != cipherKeySize:
		return fmt.Errorf("it is encrypted with %.40q, want %s", k.Area.Encryption, cipher)
	}
	switch k.KDF.Type {
	case "pbkdf2":
		if (k.KDF.Hash != hash && k.KDF.Hash != "sha512") || k.KDF.Iterations < minIterations {
			return fmt.Errorf("its key is derived with %d rounds of %.20q", k.KDF.Iterations, k.KDF.Hash)
		}
	case "argon2i", "argon2id": // used by slots with a person's passphrase
	default:
		return fmt.Errorf("its key is derived with %.20q", k.KDF.Type)
	}
	return checkSalt(k.KDF.Salt)
}

// checkCost refuses an expensive key derivation. Otherwise the host could make the guest spend hours of time or gigabytes
// of memory.
func (k kdf) checkCost() error {
	if k.Type != "pbkdf2" || k.Iterations > maxIterations {
		return fmt.Errorf("the key of its slot is derived with %d rounds of %.20q", k.Iterations, k.Type)
	}
	return nil
}

func (d digest) check() error {
	sum, err := base64.StdEncoding.DecodeString(d.Digest)
	wellFormed := err == nil && len(sum) == digestSize
	expectedKDF := d.Type == "pbkdf2" && d.Hash == hash
	iterationsInRange := minIterations <= d.Iterations && d.Iterations <= maxIterations
	if !wellFormed || !expectedKDF || !iterationsInRange {
		return errors.New("the volume key's digest has an unexpected type")
	}
	return checkSalt(d.Salt)
}

func checkSalt(text string) error {
	if salt, err := base64.StdEncoding.DecodeString(text); err != nil || len(salt) < minSaltSize {
		return errors.New("it has a short salt")
	}
	return nil
}

// slotNumber checks that a slot's name is a number from 0 to 31, and returns it in the form for cryptsetup's flags.
func slotNumber(name string) (string, error) {
	n, err := strconv.ParseUint(name, 10, 5) // 5 bits hold 0 to 31
	if err != nil {
		return "", fmt.Errorf("%w: there is no key slot %.10q", ErrHeader, name)
	}
	return strconv.FormatUint(n, 10), nil
}
