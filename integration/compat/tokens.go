package main

import (
	"crypto/sha512"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"time"
)

// What the attestation tokens of pinnedFolder bind.
const (
	tokenAudience  = "billing.example"
	tokenChallenge = "a-challenge-of-the-relying-party"
	tokenData      = "a public key"
)

var tokenHeaders = headers{"Token-Audience": tokenAudience, "Token-Challenge": tokenChallenge}

// keepTokens stores a token of the program and one of the agent. A later build must verify both, and issue new ones with the same binding.
func (s *site) keepTokens(want *clusterCase) error {
	const of = "attestation tokens and their report data"
	for _, source := range []string{ledgerProgram, "agent"} {
		verify, err := s.obtainToken(source, source+".jwt")
		if err != nil {
			return err
		}
		verify = append(verify, "--at", time.Now().UTC().Format(time.RFC3339))
		if err := errors.Join(s.remember(want, of, nil, verify...), s.remember(want, of, nil, "token", source)); err != nil {
			return err
		}
	}
	return s.remove(newToken)
}

const newToken = "new.jwt"

// verifyNewToken obtains a token and verifies it.
func (s *site) verifyNewToken(source string) error {
	verify, err := s.obtainToken(source, newToken)
	if err != nil {
		return err
	}
	return s.claviger(nil, verify...)
}

// obtainToken writes a token of the program ledger, or else of the agent, to a file. It returns the command that verifies the token,
// with the nonce and the report data that docs/how-to/relying-parties.md has relying parties compute.
func (s *site) obtainToken(source, file string) ([]string, error) {
	policy, err := s.pinnedPolicy()
	if err != nil {
		return nil, err
	}
	var token []byte
	if source == ledgerProgram {
		token, err = s.runLedger([]string{"CLAVIGER_MACHINE=laptop"}, "token", tokenAudience, tokenChallenge, tokenData)
	} else {
		token, err = s.callSealAgent(sealCall{path: "token", headers: tokenHeaders, body: []byte(tokenData)})
	}
	if err != nil {
		return nil, err
	}
	reportData := sha512.Sum512([]byte("claviger/token/v1:" + tokenAudience + "\n" + tokenChallenge + "\n" + tokenData))
	verify := []string{
		"attest", "verify", file, "--sim", "world.json", "--constraint", policy,
		"--nonce", base64.URLEncoding.EncodeToString([]byte(tokenChallenge)),
		"--report-data", fmt.Sprintf("%x", reportData),
	}
	return verify, os.WriteFile(s.path(file), token, 0o600)
}
