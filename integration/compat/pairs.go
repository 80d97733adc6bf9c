package main

import (
	"bytes"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"

	"filippo.io/age"
)

// The program ledger has the key pairs inbox and receipts. For each key version, pinnedFolder has VERSION.pair-age, VERSION.jws and
// VERSION.recipient.

const ofPairs = "key pairs"

// rememberPairs has the program and the agent use the pairs. Ed25519 is deterministic, so a new signature must be the same too.
func (s *site) rememberPairs(want *clusterCase) error {
	ofBoth := []string{"plaintext", "jws", "jwks", "recipient"}
	for _, version := range []string{"1", "2", "3"} {
		err := errors.Join(
			s.remember(want, ofPairs, ofBoth, "pairs", version),
			s.remember(want, ofPairs, append(ofBoth, "identity"), "agent-pairs", version),
		)
		if err != nil {
			return err
		}
	}
	return nil
}

// usePairs decrypts the file of a key version, as the program's next build on another machine. It also returns a new signature,
// the recipient, and the JWK Set, which must verify that version's stored signature.
func (s *site) usePairs(version string) (said object, _ error) {
	out, err := s.runLedger(nextBuild, "pairs", version)
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(out, &said); err != nil {
		return nil, err
	}
	return said, s.verifyJWS(version+".jws", said["jwks"])
}

// usePairsWithAgent is like usePairs, through the agent. It adds the version's identity, which must belong to the stored recipient.
func (s *site) usePairsWithAgent(version string) (object, error) {
	file, fileErr := os.ReadFile(s.path(version + ".pair-age"))
	recipient, recipientErr := os.ReadFile(s.path(version + ".recipient"))
	if err := errors.Join(fileErr, recipientErr); err != nil {
		return nil, err
	}
	const inbox, receipts = "/" + ledgerProgram + "/inbox", "/" + ledgerProgram + "/receipts"
	said := object{}
	for member, call := range map[string]sealCall{
		"plaintext": {path: "decrypt" + inbox, body: file},
		"identity":  {path: "identity" + inbox + "?version=" + version},
		"recipient": {path: "recipient" + inbox},
		"jws":       {path: "sign" + receipts, body: []byte(`{"order":7}`)},
		"jwks":      {path: "jwks" + receipts},
		"encrypted": {path: "encrypt" + inbox, body: []byte("text")}, // only for http.txt
	} {
		body, err := s.callSealAgent(call)
		if err != nil {
			return nil, err
		}
		said[member] = string(body)
	}
	identity, err := age.ParseX25519Identity(fmt.Sprint(said["identity"]))
	if err != nil {
		return nil, err
	}
	if got := identity.Recipient().String(); got != string(recipient) {
		return nil, fmt.Errorf("the identity of version %s has the recipient %s, want %s", version, got, recipient)
	}
	if _, err := age.Decrypt(bytes.NewReader(file), identity); err != nil {
		return nil, fmt.Errorf("the identity of version %s: %w", version, err)
	}
	var set object // decoded, so that a later build may add members
	if err := json.Unmarshal([]byte(fmt.Sprint(said["jwks"])), &set); err != nil {
		return nil, err
	}
	said["jwks"] = set
	return said, s.verifyJWS(version+".jws", set)
}

// verifyJWS verifies a compact JWS with the key of a decoded JWK Set that its header names.
func (s *site) verifyJWS(file string, jwks any) error {
	jws, err := os.ReadFile(s.path(file))
	if err != nil {
		return err
	}
	parts := strings.Split(string(jws), ".")
	if len(parts) != 3 {
		return fmt.Errorf("%s has %d parts, want 3", file, len(parts))
	}
	decode := base64.RawURLEncoding.DecodeString
	rawHeader, headerErr := decode(parts[0])
	signature, signatureErr := decode(parts[2])
	var header struct{ Kid string }
	var set struct{ Keys []struct{ Kid, X string } }
	if err := errors.Join(headerErr, signatureErr, json.Unmarshal(rawHeader, &header), json.Unmarshal(asJSON(jwks), &set)); err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	for _, key := range set.Keys {
		public, err := decode(key.X)
		isNamed := key.Kid == header.Kid && err == nil && len(public) == ed25519.PublicKeySize
		if isNamed && ed25519.Verify(public, []byte(parts[0]+"."+parts[1]), signature) {
			return nil
		}
	}
	return fmt.Errorf("no key of the JWK Set verifies %s", file)
}
