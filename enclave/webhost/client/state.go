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
	stateVersion  = 1
	maxState      = 16 << 20 // bytes
	maxStateDepth = 8        // of the JSON's nesting
)

// state is what a client saves between runs, as JSON. It tracks the letters, which are the messages that the client has sent to the
// app, and the posts, which are the messages that it has received from the app.
type state struct {
	Version    int                     `json:"claviger_client"`
	Sender     string                  `json:"sender"`
	Topics     map[string]letterRecord `json:"topics"`
	Post       postMark                `json:"post"`            // all posts up to this one have been processed
	Done       []postMark              `json:"done,omitempty"`  // later posts that have been processed out of order
	Calls      []id                    `json:"calls,omitempty"` // letters that Call has sent, whose answers Next must not return
	Evaluation int                     `json:"evaluation"`      // the highest TCB evaluation number seen in collateral
}

// postMark identifies a post that has been processed.
type postMark struct {
	Number uint64 `json:"number"`
	ID     id     `json:"id"`
	At     int64  `json:"at,omitempty"`  // when it was posted, by the enclave's clock
	Had    int64  `json:"had,omitempty"` // when it arrived, by this client's clock; missing in states of the first release
}

// letterRecord describes the last letter that was sent on a topic.
type letterRecord struct {
	Sequence uint64 `json:"sequence"`
	ID       id     `json:"id"`
	Previous id     `json:"previous"`
	At       int64  `json:"at"`             // when it was written
	Open     bool   `json:"open,omitempty"` // it is unknown whether the enclave has accepted it
	Void     bool   `json:"void,omitempty"` // the enclave has not accepted it, and never will
}

// id is the id of a letter or a post. It is hexadecimal in JSON.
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

// readState parses a saved state, which must belong to sender. For empty input, it returns the state of a new client.
func readState(raw []byte, sender mail.SenderKey) (*state, error) {
	s := &state{Version: stateVersion, Sender: sender.String(), Topics: map[string]letterRecord{}}
	if len(raw) == 0 {
		return s, nil
	}
	if len(raw) > maxState {
		return nil, fmt.Errorf("%w: it has %d bytes", ErrState, len(raw))
	}
	// The app chooses the names of the topics, and strictjson.Decode would not accept all of them as JSON keys. So check and decode
	// separately.
	if err := strictjson.Check(raw, maxStateDepth); err != nil {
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
		s.Topics = map[string]letterRecord{}
	}
	return s, nil
}

func (s *state) marshal() ([]byte, error) {
	raw, err := json.MarshalIndent(s, "", " ")
	return append(raw, '\n'), err
}

// isDone reports whether a post has been processed.
func (s *state) isDone(number uint64) bool {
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

// maxCalls limits how many unanswered letters of Call the state remembers.
const maxCalls = 1000

// addCall remembers a letter that Call has sent. If the list is full, it drops the oldest entry.
func (s *state) addCall(letter id) {
	excess := max(0, len(s.Calls)+1-maxCalls) // the entries to drop, so that one more fits
	s.Calls = append(s.Calls[excess:], letter)
}

// removeCall forgets a letter that Call has sent, and reports whether it was in the list.
func (s *state) removeCall(letter id) bool {
	i := slices.Index(s.Calls, letter)
	if i >= 0 {
		s.Calls = slices.Delete(s.Calls, i, i+1)
	}
	return i >= 0
}

// markDone records that a post has been processed.
func (s *state) markDone(m postMark) {
	if s.isDone(m.Number) {
		return
	}
	s.Done = append(s.Done, m)

	// Advance s.Post over all processed posts that follow it without a gap, and remove them from s.Done.
	for {
		i := slices.IndexFunc(s.Done, func(done postMark) bool { return done.Number <= s.Post.Number+1 })
		if i < 0 {
			return
		}
		if s.Done[i].Number > s.Post.Number {
			s.Post = s.Done[i]
		}
		s.Done = slices.Delete(s.Done, i, i+1)
	}
}
