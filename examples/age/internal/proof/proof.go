// Package proof has the messages and the checks of the proof of age. The function and the command share it.
//
// An issuer signs a Credential. A verifier asks a Question. The holder signs both as a Presentation, and only the enclave sees that. The
// enclave signs an Answer, which has no date of birth.
package proof

import (
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"time"
)

// Credential is the issuer's word on the holder of a key. Dates are YYYY-MM-DD.
type Credential struct {
	Holder     ed25519.PublicKey `json:"holder"`
	Born       string            `json:"born"`
	ValidUntil string            `json:"valid_until"` // the last valid day
}

// Question comes from the verifier, which accepts one answer to it.
type Question struct {
	Verifier  string `json:"verifier"`  // its name, as the holder knows it
	Challenge string `json:"challenge"` // random
	AtLeast   int    `json:"at_least"`  // years
	// Date is the verifier's today. Without it the function takes the date from its clock, which the host sets.
	Date string `json:"date,omitempty"`
}

// Presentation binds a credential to one question. The holder signs it.
type Presentation struct {
	Credential Signed   `json:"credential"`
	Question   Question `json:"question"`
}

// Answer says that the holder has reached the age. There is no answer that says no.
type Answer struct {
	Question Question          `json:"question"`
	Issuer   ed25519.PublicKey `json:"issuer"`
	Date     string            `json:"date"` // of the question, or else of the host's clock
	// Holder is the same for one holder's key at one verifier. Other verifiers and the issuer cannot link it to that key.
	Holder []byte `json:"holder"`
}

// Signed is a message with its signer. Payload is JSON.
type Signed struct {
	Signer    ed25519.PublicKey `json:"signer"`
	Payload   []byte            `json:"payload"`
	Signature []byte            `json:"signature"`
}

// message is what can be signed. The label keeps one kind from passing for another.
type message interface{ label() string }

const labelPrefix = "claviger/examples/age/v1/"

func (Credential) label() string   { return labelPrefix + "credential\x00" }
func (Presentation) label() string { return labelPrefix + "presentation\x00" }
func (Answer) label() string       { return labelPrefix + "answer\x00" }

// Sign signs a Credential, a Presentation or an Answer.
func Sign(key ed25519.PrivateKey, m message) Signed {
	payload, _ := json.Marshal(m) // all three have a form in JSON
	return Signed{key.Public().(ed25519.PublicKey), payload, ed25519.Sign(key, append([]byte(m.label()), payload...))}
}

// open checks the signature. The caller decides whether it trusts the signer.
func open[M message](s Signed) (m M, err error) {
	if len(s.Signer) != ed25519.PublicKeySize || !ed25519.Verify(s.Signer, append([]byte(m.label()), s.Payload...), s.Signature) {
		return m, errors.New("the signature is wrong")
	}
	if json.Unmarshal(s.Payload, &m) != nil {
		return *new(M), errors.New("the content has the wrong form")
	}
	return m, nil
}

// Prover is the enclave's part. CodeKey is a secret that only this code gets.
type Prover struct{ CodeKey []byte }

func (p Prover) derive(purpose string, data ...byte) []byte {
	mac := hmac.New(sha256.New, p.CodeKey)
	mac.Write(append([]byte(labelPrefix+purpose+"\x00"), data...))
	return mac.Sum(nil)
}

func (p Prover) key() ed25519.PrivateKey { return ed25519.NewKeyFromSeed(p.derive("signing key")) }

// PublicKey verifies the answers.
func (p Prover) PublicKey() ed25519.PublicKey { return p.key().Public().(ed25519.PublicKey) }

// Prove answers a signed Presentation. Its errors go to the holder only.
func (p Prover) Prove(presentation Signed, hostClock time.Time) (Signed, error) {
	shown, err := open[Presentation](presentation)
	if err != nil {
		return Signed{}, fmt.Errorf("the presentation: %w", err)
	}
	// Any issuer is fine here. The answer names it, and the verifier decides.
	credential, err := open[Credential](shown.Credential)
	if err != nil {
		return Signed{}, fmt.Errorf("the credential: %w", err)
	}
	if !credential.Holder.Equal(presentation.Signer) {
		return Signed{}, errors.New("the credential belongs to another holder")
	}
	q := shown.Question
	if q.Verifier == "" || len(q.Verifier) > 255 || len(q.Challenge) < 16 || len(q.Challenge) > 128 || q.AtLeast < 1 || q.AtLeast > 150 {
		return Signed{}, errors.New("a question needs a verifier, a challenge of 16 to 128 characters, and an age of 1 to 150")
	}
	date := q.Date
	if date == "" {
		date = hostClock.UTC().Format(time.DateOnly)
	}
	if err := credential.shows(q.AtLeast, date); err != nil {
		return Signed{}, err
	}
	pseudonym := p.derive("holder", append(credential.Holder, q.Verifier...)...) // the key has a fixed size
	return Sign(p.key(), Answer{Question: q, Issuer: shown.Credential.Signer, Date: date, Holder: pseudonym}), nil
}

// shows checks the age on a date. A birthday on 29 February counts from 1 March in other years.
func (c Credential) shows(years int, date string) error {
	day, badDay := time.Parse(time.DateOnly, date)
	born, badBorn := time.Parse(time.DateOnly, c.Born)
	last, badLast := time.Parse(time.DateOnly, c.ValidUntil)
	switch {
	case badDay != nil || badBorn != nil || badLast != nil:
		return errors.New("a date is not YYYY-MM-DD")
	case day.After(last):
		return errors.New("the credential has expired")
	case day.Before(born.AddDate(years, 0, 0)):
		return fmt.Errorf("the holder is not %d years old", years)
	}
	return nil
}

// Present is the holder's part. It signs only the question that the holder expects. Else a verifier could pass on another one's question, or
// search for the date of birth with other ages and dates.
func Present(holder ed25519.PrivateKey, credential Signed, q Question, verifier string, atLeast int, now time.Time) (Signed, error) {
	if q.Verifier != verifier || q.AtLeast != atLeast {
		return Signed{}, fmt.Errorf("the question is from %.80q, and asks for the age %d", q.Verifier, q.AtLeast)
	}
	if q.Date != "" && !nearToday(q.Date, now) {
		return Signed{}, errors.New("the question is not about today")
	}
	return Sign(holder, Presentation{credential, q}), nil
}

// Check is the verifier's part. It needs no network. q is the question that the verifier has kept, and function is Prover.PublicKey.
func Check(answer Signed, q Question, function, issuer ed25519.PublicKey, now time.Time) (Answer, error) {
	a, err := open[Answer](answer)
	switch {
	case err != nil:
		return Answer{}, fmt.Errorf("the answer: %w", err)
	case !answer.Signer.Equal(function):
		return Answer{}, errors.New("the answer is not from the trusted function")
	case a.Question != q:
		return Answer{}, errors.New("the answer is for another question")
	case !a.Issuer.Equal(issuer):
		return Answer{}, errors.New("the credential is not from the trusted issuer")
	case q.Date == "" && a.Date != now.UTC().Format(time.DateOnly):
		return Answer{}, fmt.Errorf("the host's clock says %s, which is not today in UTC", a.Date)
	}
	return a, nil
}

// nearToday allows for time zones.
func nearToday(date string, now time.Time) bool {
	day, err := time.Parse(time.DateOnly, date)
	return err == nil && day.Sub(now.Truncate(24*time.Hour)).Abs() <= 24*time.Hour
}
