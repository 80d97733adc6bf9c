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

// Session is a runtime's session id, 16 bytes. It is public, and a false one only
// makes the runtime refuse.
type Session [IDSize]byte

// Limits of the protocol.
const (
	MaxCode     = 1 << 20 // bytes of a bundle, unless the project has other Limits
	MaxArgs     = 1 << 20 // bytes of a call's JSON arguments, unless the project has other Limits
	MostCode    = 3 << 20 // bytes of a bundle, whatever the project's Limits
	MostArgs    = 3 << 20 // bytes of a call's JSON arguments, whatever the project's Limits
	MaxName     = 128     // bytes of a project's or function's name
	MaxRuntime  = 4 << 10 // bytes of a runtime's constraint
	IDSize      = 16      // bytes of session and invocation ids
	MaxMessage  = MostCode + 64<<10
	MaxDocument = 6 << 20 // bytes of an HTTP body: the largest sealed message in Base64
)

// ProjectID is the identity of a project: a hash that only the owner's key and
// the project's name have. It prints as 64 hexadecimal digits.
type ProjectID [32]byte

// CodeHash is the identity of a bundle. It prints as 64 hexadecimal digits.
type CodeHash [32]byte

// ProjectIDOf returns SHA-256 over the framed label, the owner's public key and
// the project's name, 1 to MaxName bytes.
func ProjectIDOf(owner ed25519.PublicKey, name string) (ProjectID, error) {
	if len(owner) != ed25519.PublicKeySize {
		return ProjectID{}, fmt.Errorf("%w: the owner's key has %d bytes", ErrFormat, len(owner))
	}
	if len(name) == 0 || len(name) > MaxName {
		return ProjectID{}, fmt.Errorf("%w: a project's name must have 1 to %d bytes", ErrFormat, MaxName)
	}
	return sha256.Sum256(framing.Fields("claviger/functions/project/v1", owner, []byte(name))), nil
}

// HashCode returns the identity of a bundle: SHA-256 over the framed label and
// the code. A WebAssembly module in gzip has the hash of the module, because compressors differ.
func HashCode(code []byte) CodeHash {
	const label = "claviger/functions/code/v1"
	// Other content must not get the hash of its plain form: a script in gzip does not run as that script.
	size, isModule := copyModule(io.Discard, code)
	if !isModule {
		return sha256.Sum256(framing.Fields(label, code))
	}
	h := sha256.New()
	h.Write(binary.BigEndian.AppendUint32(framing.Fields(label), uint32(size)))
	copyModule(h, code)
	return CodeHash(h.Sum(nil))
}

// copyModule writes what engineapi.Unpack returns for gzip, and reports whether that is a module. It holds little of it at a time, because
// many deployments are checked at once.
func copyModule(w io.Writer, packed []byte) (size int64, isModule bool) {
	r, err := gzip.NewReader(bytes.NewReader(packed))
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

// CheckFunction admits the names that a URL path carries as they are.
func CheckFunction(name string) error {
	ok := len(name) > 0 && len(name) <= MaxName
	for _, c := range []byte(name) {
		ok = ok && (('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z') || ('0' <= c && c <= '9') || c == '_' || c == '$')
	}
	if !ok {
		return fmt.Errorf("%w: a function name must have 1 to %d characters from A-Z, a-z, 0-9, _ and $", ErrFormat, MaxName)
	}
	return nil
}

// CallInfo binds a sealed call to its runtime, project, function and code.
func CallInfo(runtime string, project ProjectID, function string, code CodeHash) []byte {
	return framing.Fields("claviger/functions/call/v1", []byte(runtime), project[:], []byte(function), code[:])
}

// DeployInfo binds a sealed deployment to its runtime and project.
func DeployInfo(runtime string, project ProjectID) []byte {
	return framing.Fields("claviger/functions/deploy/v1", []byte(runtime), project[:])
}

// Invocation names a call that its caller does not wait for. The id alone gives access to the result. It prints as 32 hexadecimal digits.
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
