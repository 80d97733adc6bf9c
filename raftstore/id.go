package raftstore

import (
	"encoding/hex"
	"fmt"
	"strings"

	"github.com/hashicorp/raft"
)

// ServerID identifies one boot of one server. It is the SHA-256 of the SubjectPublicKeyInfo of a key that was generated during
// that boot. The zero value is invalid.
type ServerID [32]byte

// serverIDLength is the length of a ServerID in hexadecimal.
const serverIDLength = 64

// String returns the id as 64 lower-case hexadecimal digits.
func (id ServerID) String() string { return hex.EncodeToString(id[:]) }

// IsZero reports whether id is the zero value, which is invalid.
func (id ServerID) IsZero() bool { return id == ServerID{} }

func (id ServerID) short() string { return hex.EncodeToString(id[:6]) }

func (id ServerID) raftID() raft.ServerID { return raft.ServerID(id.String()) }

// ParseServerID parses exactly the format that String produces.
func ParseServerID(s string) (ServerID, error) {
	var id ServerID
	if len(s) != serverIDLength || s != strings.ToLower(s) {
		return ServerID{}, fmt.Errorf("%w: a server id is 64 lower-case hexadecimal digits", ErrPeer)
	}
	if _, err := hex.Decode(id[:], []byte(s)); err != nil {
		return ServerID{}, fmt.Errorf("%w: a server id is 64 lower-case hexadecimal digits", ErrPeer)
	}
	if id.IsZero() {
		return ServerID{}, fmt.Errorf("%w: the server id is zero", ErrPeer)
	}
	return id, nil
}

// raftAddress returns the address under which raft knows a server. It includes the server's id, because raft records votes and
// compares leaders by address. Two boots that listen on the same host and port must not count as one candidate.
func raftAddress(id ServerID, addr string) raft.ServerAddress {
	return raft.ServerAddress(id.String() + "@" + addr)
}

func parseRaftAddress(a raft.ServerAddress) (ServerID, string, error) {
	const prefixLength = serverIDLength + len("@")
	s := string(a)
	if len(s) <= prefixLength || len(s) > prefixLength+MaxAddress || s[serverIDLength] != '@' {
		return ServerID{}, "", fmt.Errorf("%w: malformed member address", ErrPeer)
	}
	id, err := ParseServerID(s[:serverIDLength])
	if err != nil {
		return ServerID{}, "", err
	}
	return id, s[prefixLength:], nil
}
