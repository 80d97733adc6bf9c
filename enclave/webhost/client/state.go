package client

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/internal/strictjson"
)

const (
	stateVersion = 1
	maxState     = 16 << 20
)

// state is what a client keeps. Ids are in hexadecimal.
type state struct {
	Version    int              `json:"claviger_client"`
	Sender     string           `json:"sender"`
	Topics     map[string]place `json:"topics"`
	Post       mark             `json:"post"`            // all posts up to this one were acted on
	Done       []mark           `json:"done,omitempty"`  // and these
	Calls      []id             `json:"calls,omitempty"` // letters whose answers are for Call alone
	Evaluation int              `json:"evaluation"`      // the highest TCB evaluation number of collateral
}

type mark struct {
	Number uint64 `json:"number"`
	ID     id     `json:"id"`
	At     int64  `json:"at,omitempty"`  // when it was posted, by the enclave's clock
	Had    int64  `json:"had,omitempty"` // when it arrived, by this client's clock; states of the first release do not say it
}

// place is the last letter on a topic. If it is open, it is not known whether it was taken; if it is void, it was not.
type place struct {
	Sequence uint64 `json:"sequence"`
	ID       id     `json:"id"`
	Previous id     `json:"previous"`
	At       int64  `json:"at"` // when it was written
	Open     bool   `json:"open,omitempty"`
	Void     bool   `json:"void,omitempty"`
}

type id wire.ID

// MarshalText implements encoding.TextMarshaler.
func (i id) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, i[:]), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (i *id) UnmarshalText(text []byte) error {
	if len(text) != 2*len(i) {
		return fmt.Errorf("%w: an id has %d digits", ErrState, 2*len(i))
	}
	_, err := hex.Decode(i[:], text)
	return err
}

// readState reads a saved state, which has to be that of the sender. No state is that of a new client.
func readState(raw []byte, sender mail.SenderKey) (*state, error) {
	s := &state{Version: stateVersion, Sender: sender.String(), Topics: map[string]place{}}
	if len(raw) == 0 {
		return s, nil
	}
	if len(raw) > maxState {
		return nil, fmt.Errorf("%w: it has %d bytes", ErrState, len(raw))
	}
	// Topics are names of the app's, which strictjson.Decode would not take as members.
	if err := strictjson.Check(raw, 8); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrState, err)
	}
	if err := json.Unmarshal(raw, s); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrState, err)
	}
	if s.Version != stateVersion {
		return nil, fmt.Errorf("%w: it has format version %d; update this program", ErrState, s.Version)
	}
	if s.Sender != sender.String() {
		return nil, fmt.Errorf("%w: it belongs to the sender %.64s, and not to %v", ErrState, s.Sender, sender)
	}
	if s.Topics == nil {
		s.Topics = map[string]place{}
	}
	return s, nil
}

func (s *state) marshal() ([]byte, error) {
	raw, err := json.MarshalIndent(s, "", " ")
	return append(raw, '\n'), err
}

// has reports whether a post was acted on.
func (s *state) has(number uint64) bool {
	if number <= s.Post.Number {
		return true
	}
	for _, m := range s.Done {
		if m.Number == number {
			return true
		}
	}
	return false
}

// maxCalls is how many letters of Call are remembered that have no answer.
const maxCalls = 1000

// called remembers a letter whose answer is for Call alone.
func (s *state) called(letter id) {
	s.Calls = append(s.Calls[max(0, len(s.Calls)-maxCalls+1):], letter)
}

// hungUp forgets such a letter, and reports whether it was one.
func (s *state) hungUp(letter id) bool {
	i := slices.Index(s.Calls, letter)
	if i >= 0 {
		s.Calls = slices.Delete(s.Calls, i, i+1)
	}
	return i >= 0
}

// done remembers that a post was acted on.
func (s *state) done(m mark) {
	if s.has(m.Number) {
		return
	}
	s.Done = append(s.Done, m)
	for again := true; again; {
		again = false
		for i, m := range s.Done {
			if m.Number <= s.Post.Number+1 {
				if m.Number > s.Post.Number {
					s.Post = m
				}
				s.Done = append(s.Done[:i], s.Done[i+1:]...)
				again = true
				break
			}
		}
	}
}
