package api

import (
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/mod/sumdb/note"
	"golang.org/x/mod/sumdb/tlog"
)

const (
	// MaxLeaves is the maximum number of log leaves in one reply.
	MaxLeaves = 4096
	// MaxCosignedNote bounds a signed head of the log with its cosignatures. It is enough for 19 witnesses with ML-DSA-44, or
	// hundreds with Ed25519.
	MaxCosignedNote = 64 << 10
)

// ErrLogHead means that a text is not a valid signed head of this cluster's log.
var ErrLogHead = errors.New("api: transparency log checkpoint refused")

// LogHead is the head of the transparency log, which records all key releases; GET /v1/log/checkpoint. It is a C2SP
// checkpoint in a signed note. Witnesses, monitors and other tools for transparency logs read this format.
type LogHead struct {
	Note string `json:"note"`
}

// LogLeaves are leaves of the log from one node; GET /v1/log/leaves/{from}. They are commitments, and reveal nothing. They are
// unverified until they are checked against a signed head.
type LogLeaves struct {
	From   uint64 `json:"from"`   // index of the first leaf; higher than requested if this node does not have the requested leaf
	Leaves []byte `json:"leaves"` // 32 bytes each; empty at the end of the log
}

// LogOrigin names the log of an epoch. Each epoch has its own log, which continues the log of the previous epoch. The
// reason is that a recovery may lose the newest records, and monitors would refuse a log that gets shorter.
func LogOrigin(clusterID ID, epoch uint64) string {
	return fmt.Sprintf("%s%s/%d", originPrefix, clusterID, epoch)
}

const originPrefix = "claviger/"

// LogKey returns the verifier key of an epoch's log, in the form that tools for signed notes take.
func LogKey(identityKey ed25519.PublicKey, clusterID ID, epoch uint64) (string, error) {
	return note.NewEd25519VerifierKey(LogOrigin(clusterID, epoch), identityKey)
}

// noteSigner signs notes with the identity key. A note begins with LogOrigin, so it cannot be mistaken for the CBOR arrays and
// tokens that the key also signs.
type noteSigner struct {
	note.Verifier
	key Signer
}

func (s noteSigner) Sign(msg []byte) ([]byte, error) { return s.key.Sign(msg) }

// SignLogHead signs a head. Call it only with a committed head.
func SignLogHead(s Signer, clusterID ID, epoch, size uint64, root ID) (LogHead, error) {
	key, err := LogKey(s.Public(), clusterID, epoch)
	if err != nil {
		return LogHead{}, err
	}
	verifier, err := note.NewVerifier(key)
	if err != nil {
		return LogHead{}, err
	}
	text := fmt.Sprintf("%s\n%d\n%s\n", LogOrigin(clusterID, epoch), size, base64.StdEncoding.EncodeToString(root[:]))
	signed, err := note.Sign(&note.Note{Text: text}, noteSigner{verifier, s})
	return LogHead{string(signed)}, err
}

// SignedHead is a head whose signature has been verified.
type SignedHead struct {
	Epoch uint64
	tlog.Tree
}

// Open verifies the signature of a head and returns its content.
func (h LogHead) Open(identityKey ed25519.PublicKey, clusterID ID) (SignedHead, error) {
	if len(h.Note) > MaxCosignedNote {
		return SignedHead{}, fmt.Errorf("%w: %d bytes, limit %d", ErrLogHead, len(h.Note), MaxCosignedNote)
	}
	origin, _, _ := strings.Cut(h.Note, "\n")
	digits, ours := strings.CutPrefix(origin, originPrefix+clusterID.String()+"/")
	epoch, err := strconv.ParseUint(digits, 10, 64)
	if !ours || err != nil || LogOrigin(clusterID, epoch) != origin { // the comparison allows only one spelling of the epoch
		return SignedHead{}, fmt.Errorf("%w: it is of %.120q, not of cluster %s", ErrLogHead, origin, clusterID)
	}

	key, err := LogKey(identityKey, clusterID, epoch)
	if err != nil {
		return SignedHead{}, fmt.Errorf("%w: %w", ErrLogHead, err)
	}
	verifier, err := note.NewVerifier(key)
	if err != nil {
		return SignedHead{}, fmt.Errorf("%w: %w", ErrLogHead, err)
	}
	opened, err := note.Open([]byte(h.Note), note.VerifierList(verifier))
	if err != nil {
		return SignedHead{}, fmt.Errorf("%w: %w", ErrLogHead, err)
	}

	lines := strings.Split(opened.Text, "\n") // origin, size, root, and the empty string after the last newline
	if len(lines) != 4 {
		return SignedHead{}, fmt.Errorf("%w: %d lines", ErrLogHead, len(lines)-1)
	}
	size, err := strconv.ParseInt(lines[1], 10, 64)
	if err != nil || size <= 0 || strconv.FormatInt(size, 10) != lines[1] { // the comparison allows only one spelling of the size
		return SignedHead{}, fmt.Errorf("%w: a log of %.30q leaves", ErrLogHead, lines[1])
	}
	root, err := tlog.ParseHash(lines[2])
	if err != nil {
		return SignedHead{}, fmt.Errorf("%w: %w", ErrLogHead, err)
	}
	return SignedHead{epoch, tlog.Tree{N: size, Hash: root}}, nil
}
