// Command age plays the issuer, the holder and the verifier of the proof of age. See examples/age/README.md.
package main

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"time"

	"github.com/claviger/claviger/examples/age/internal/proof"
)

const usage = `usage: each command prints JSON, and words in capitals with a dot are files
  age key SECRET.KEY                                               write a new key, and print its public half
  age issue ISSUER.KEY HOLDER.PUB BORN VALID-UNTIL                 sign a credential; dates are YYYY-MM-DD
  age ask VERIFIER YEARS                                           make a question about today
  age present HOLDER.KEY CREDENTIAL.JSON QUESTION.JSON VERIFIER YEARS   make the arguments of the function prove
  age check ANSWER.JSON QUESTION.JSON FUNCTION.PUB ISSUER.PUB      check an answer`

func main() {
	result, err := run(os.Args[1:])
	if err == nil {
		err = json.NewEncoder(os.Stdout).Encode(result)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "age:", err)
		os.Exit(1)
	}
}

func run(args []string) (any, error) {
	is := func(command string, operands int) bool { return len(args) == 1+operands && args[0] == command }
	switch {
	case is("key", 1):
		return newKey(args[1])
	case is("issue", 4):
		return issue(args[1], args[2], args[3], args[4])
	case is("ask", 2):
		years, err := strconv.Atoi(args[2])
		return proof.Question{Verifier: args[1], Challenge: rand.Text(), AtLeast: years, Date: time.Now().Format(time.DateOnly)}, err
	case is("present", 5):
		return present(args[1], args[2], args[3], args[4], args[5])
	case is("check", 4):
		return check(args[1], args[2], args[3], args[4])
	}
	return nil, errors.New(usage)
}

// keyFile has one half of a key.
type keyFile struct {
	Public ed25519.PublicKey `json:"public,omitempty"`
	Seed   []byte            `json:"seed,omitempty"`
}

func newKey(name string) (any, error) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	return keyFile{Public: public}, errors.Join(json.NewEncoder(f).Encode(keyFile{Seed: private.Seed()}), f.Close())
}

func issue(issuerFile, holderFile, born, validUntil string) (any, error) {
	issuer, badIssuer := readPrivate(issuerFile)
	holder, badHolder := readPublic(holderFile)
	_, badBorn := time.Parse(time.DateOnly, born)
	_, badUntil := time.Parse(time.DateOnly, validUntil)
	if err := errors.Join(badIssuer, badHolder, badBorn, badUntil); err != nil {
		return nil, err
	}
	return proof.Sign(issuer, proof.Credential{Holder: holder, Born: born, ValidUntil: validUntil}), nil
}

func present(holderFile, credentialFile, questionFile, verifier, years string) (any, error) {
	holder, badHolder := readPrivate(holderFile)
	credential, badCredential := read[proof.Signed](credentialFile)
	question, badQuestion := read[proof.Question](questionFile)
	atLeast, badYears := strconv.Atoi(years)
	if err := errors.Join(badHolder, badCredential, badQuestion, badYears); err != nil {
		return nil, err
	}
	presentation, err := proof.Present(holder, credential, question, verifier, atLeast, time.Now())
	return []proof.Signed{presentation}, err
}

func check(answerFile, questionFile, functionFile, issuerFile string) (any, error) {
	answer, badAnswer := read[proof.Signed](answerFile)
	question, badQuestion := read[proof.Question](questionFile)
	function, badFunction := readPublic(functionFile)
	issuer, badIssuer := readPublic(issuerFile)
	if err := errors.Join(badAnswer, badQuestion, badFunction, badIssuer); err != nil {
		return nil, err
	}
	return proof.Check(answer, question, function, issuer, time.Now())
}

func readPublic(name string) (ed25519.PublicKey, error) {
	key, err := read[keyFile](name)
	if err == nil && len(key.Public) != ed25519.PublicKeySize {
		return nil, fmt.Errorf("%s has no public key", name)
	}
	return key.Public, err
}

func readPrivate(name string) (ed25519.PrivateKey, error) {
	key, err := read[keyFile](name)
	if err != nil {
		return nil, err
	}
	if len(key.Seed) != ed25519.SeedSize {
		return nil, fmt.Errorf("%s has no secret key", name)
	}
	return ed25519.NewKeyFromSeed(key.Seed), nil
}

func read[T any](name string) (value T, err error) {
	f, err := os.Open(name)
	if err != nil {
		return value, err
	}
	defer f.Close()
	if json.NewDecoder(io.LimitReader(f, 8<<10)).Decode(&value) != nil {
		return *new(T), fmt.Errorf("%s is not the expected JSON, in UTF-8 without a byte order mark", name)
	}
	return value, nil
}
