package wire

import (
	"bytes"
	"compress/gzip"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"

	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
	"github.com/claviger/claviger/internal/framing"
)

// Session is a runtime's session id. It is public, and a forged one only makes the runtime refuse the request.
type Session [IDSize]byte

// Limits of the protocol.
const (
	MaxCode     = 1 << 20           // bytes of a bundle, unless the project has other Limits
	MaxArgs     = 1 << 20           // bytes of a call's JSON arguments, unless the project has other Limits
	MostCode    = 3 << 20           // bytes of a bundle, regardless of the project's Limits
	MostArgs    = 3 << 20           // bytes of a call's JSON arguments, regardless of the project's Limits
	MaxName     = 128               // bytes of a project's or function's name
	MaxRuntime  = 4 << 10           // bytes of a runtime's constraint
	IDSize      = 16                // bytes of session and invocation ids
	MaxMessage  = MostCode + 64<<10 // bytes of a message before encryption
	MaxDocument = 6 << 20           // bytes of an HTTP body, enough for the largest encrypted message in Base64
)

// ProjectID identifies a project. It is a hash of the owner's key and the project's name, and prints as 64 hexadecimal digits.
type ProjectID [32]byte

// CodeHash identifies a bundle. It prints as 64 hexadecimal digits.
type CodeHash [32]byte

// ProjectIDOf returns the id of a project: SHA-256 over a label, the owner's public key and the project's name, each
// framed. The name has 1 to MaxName bytes.
func ProjectIDOf(owner ed25519.PublicKey, name string) (ProjectID, error) {
	if len(owner) != ed25519.PublicKeySize {
		return ProjectID{}, fmt.Errorf("%w: the owner's key has %d bytes", ErrFormat, len(owner))
	}
	if len(name) == 0 || len(name) > MaxName {
		return ProjectID{}, fmt.Errorf("%w: a project's name must have 1 to %d bytes", ErrFormat, MaxName)
	}
	return sha256.Sum256(framing.Fields("claviger/functions/project/v1", owner, []byte(name))), nil
}

// HashCode returns the hash that identifies a bundle: SHA-256 over a label and the code, each framed. A gzipped WebAssembly
// module is hashed after decompression, because the output of compressors differs.
func HashCode(code []byte) CodeHash {
	const label = "claviger/functions/code/v1"
	// Only modules are decompressed. A gzipped script does not run like the plain script, so it must not get the same hash.
	size, isModule := copyModule(io.Discard, code)
	if !isModule {
		return sha256.Sum256(framing.Fields(label, code))
	}
	// Compute the same framing as above without holding the module in memory: the label, the module's length, and the module.
	h := sha256.New()
	h.Write(binary.BigEndian.AppendUint32(framing.Fields(label), uint32(size)))
	copyModule(h, code)
	return CodeHash(h.Sum(nil))
}

// copyModule decompresses the code into w, as engineapi.Unpack does, and reports whether it is a gzipped WebAssembly module.
// It streams the data to save memory, because many deployments can be checked at once.
func copyModule(w io.Writer, code []byte) (size int64, isModule bool) {
	r, err := gzip.NewReader(bytes.NewReader(code))
	if err != nil {
		return 0, false
	}
	var head bytes.Buffer
	if _, err := io.CopyN(&head, r, int64(len(engineapi.WasmMagic))); err != nil || head.String() != engineapi.WasmMagic {
		return 0, false
	}
	size, err = io.Copy(w, io.LimitReader(io.MultiReader(&head, r), engineapi.MaxModule+1))
	return size, err == nil && size <= engineapi.MaxModule
}

func (id ProjectID) String() string { return hex.EncodeToString(id[:]) }

func (h CodeHash) String() string { return hex.EncodeToString(h[:]) }

// ParseProjectID is the strict inverse of String.
func ParseProjectID(text string) (ProjectID, error) {
	id, err := parseHash(text)
	if err != nil {
		return ProjectID{}, fmt.Errorf("%w: a project id must be 64 lower-case hexadecimal digits", ErrFormat)
	}
	return ProjectID(id), nil
}

// ParseCodeHash is the strict inverse of String.
func ParseCodeHash(text string) (CodeHash, error) {
	h, err := parseHash(text)
	if err != nil {
		return CodeHash{}, fmt.Errorf("%w: a code hash must be 64 lower-case hexadecimal digits", ErrFormat)
	}
	return CodeHash(h), nil
}

func parseHash(text string) (h [32]byte, err error) {
	if len(text) != 64 {
		return h, ErrFormat
	}
	raw, err := hex.DecodeString(text)
	if err != nil || hex.EncodeToString(raw) != text {
		return h, ErrFormat
	}
	copy(h[:], raw)
	return h, nil
}

// CheckFunction checks a function name. It accepts only names that need no escaping in a URL path.
func CheckFunction(name string) error {
	if !isFunctionName(name) {
		return fmt.Errorf("%w: a function name must have 1 to %d characters from A-Z, a-z, 0-9, _ and $", ErrFormat, MaxName)
	}
	return nil
}

func isFunctionName(name string) bool {
	if len(name) == 0 || len(name) > MaxName {
		return false
	}
	for _, c := range []byte(name) {
		isLetter := ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z')
		isDigit := '0' <= c && c <= '9'
		if !isLetter && !isDigit && c != '_' && c != '$' {
			return false
		}
	}
	return true
}

// CallInfo returns the context that binds an encrypted call to its runtime, project, function and code.
func CallInfo(runtime string, project ProjectID, function string, code CodeHash) []byte {
	return framing.Fields("claviger/functions/call/v1", []byte(runtime), project[:], []byte(function), code[:])
}

// DeployInfo returns the context that binds an encrypted deployment to its runtime and project.
func DeployInfo(runtime string, project ProjectID) []byte {
	return framing.Fields("claviger/functions/deploy/v1", []byte(runtime), project[:])
}

// Invocation is the id of a call. For an asynchronous call, the id alone gives access to the result. It prints as 32
// hexadecimal digits.
type Invocation [IDSize]byte

// NewInvocation returns a random id.
func NewInvocation() (id Invocation) {
	_, _ = rand.Read(id[:]) // never fails
	return id
}

func (i Invocation) String() string { return hex.EncodeToString(i[:]) }

// ParseInvocation is the strict inverse of String.
func ParseInvocation(text string) (i Invocation, err error) {
	raw, err := hex.DecodeString(text)
	if err != nil || len(raw) != len(i) || hex.EncodeToString(raw) != text {
		return i, fmt.Errorf("%w: an invocation id must be %d lower-case hexadecimal digits", ErrFormat, 2*len(i))
	}
	return Invocation(raw), nil
}
