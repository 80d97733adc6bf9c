package proof

import (
	"bytes"
	"crypto/ed25519"
	"fmt"
	"strings"
	"testing"
	"time"
)

func testKey(b byte) (ed25519.PrivateKey, ed25519.PublicKey) {
	key := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{b}, ed25519.SeedSize))
	return key, key.Public().(ed25519.PublicKey)
}

var (
	issuer, issuerPublic = testKey(1)
	holder, holderPublic = testKey(2)
	other, otherPublic   = testKey(3)

	prover     = Prover{CodeKey: bytes.Repeat([]byte{4}, 32)}
	now        = time.Date(2030, 3, 1, 12, 0, 0, 0, time.UTC)
	credential = Sign(issuer, Credential{holderPublic, "2012-02-29", "2035-01-01"})
	question   = Question{Verifier: "shop.example", Challenge: "0123456789abcdef", AtLeast: 18, Date: "2030-03-01"}
)

func questionWith(change func(*Question)) Question {
	q := question
	change(&q)
	return q
}

func questionOnDate(date string) Question { return questionWith(func(q *Question) { q.Date = date }) }

func mustProve(t *testing.T, p Prover, c Signed, q Question, clock time.Time) Signed {
	t.Helper()
	answer, err := p.Prove(Sign(holder, Presentation{c, q}), clock)
	if err != nil {
		t.Fatal(err)
	}
	return answer
}

func wantError(t *testing.T, name string, err error, words string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(err), words) {
		t.Errorf("%s: %v; want %q", name, err, words)
	}
}

// An answer reveals neither the date of birth nor the holder's key, and each verifier sees a different pseudonym.
func TestAnswerDoesNotIdentifyTheHolder(t *testing.T) {
	pseudonyms := map[string]bool{}
	for _, q := range []Question{question, questionOnDate(""), questionWith(func(q *Question) { q.Verifier = "cinema.example" })} {
		answer := mustProve(t, prover, credential, q, now)
		a, err := Check(answer, q, prover.PublicKey(), issuerPublic, now)
		if err != nil {
			t.Fatalf("Check of the answer %s: %v", answer.Payload, err)
		}
		if a.Date != "2030-03-01" {
			t.Errorf("the answer's date = %q, want 2030-03-01", a.Date)
		}
		if bytes.Contains(answer.Payload, []byte("2012-")) {
			t.Errorf("the answer reveals the date of birth: %s", answer.Payload)
		}
		if holderPublic.Equal(ed25519.PublicKey(a.Holder)) {
			t.Errorf("the answer reveals the holder's key: %s", answer.Payload)
		}
		pseudonyms[string(a.Holder)] = true
	}
	if len(pseudonyms) != 2 {
		t.Errorf("two verifiers see %d pseudonyms, want 2", len(pseudonyms))
	}
}

func TestTheFunctionRefuses(t *testing.T) {
	older := credential
	older.Payload = bytes.Replace(older.Payload, []byte("2012"), []byte("1992"), 1)
	replayed := Sign(holder, Presentation{credential, question})
	replayed.Payload = bytes.Replace(replayed.Payload, []byte("shop"), []byte("club"), 1)
	for words, presentation := range map[string]Signed{
		"not 18 years old":            Sign(holder, Presentation{credential, questionOnDate("2030-02-28")}),
		"has expired":                 Sign(holder, Presentation{credential, questionOnDate("2035-01-02")}),
		"not YYYY-MM-DD":              Sign(holder, Presentation{credential, questionOnDate("tomorrow")}),
		"another holder":              Sign(other, Presentation{credential, question}),
		"credential: the signature":   Sign(holder, Presentation{older, question}),
		"presentation: the signature": replayed,
		"the signature is wrong":      {},
		"a question needs":            Sign(holder, Presentation{credential, questionWith(func(q *Question) { q.Challenge = "" })}),
	} {
		_, err := prover.Prove(presentation, now)
		wantError(t, "Prove", err, words)
	}
}

func TestTheVerifierRefuses(t *testing.T) {
	selfMade := Sign(other, Credential{holderPublic, "1990-01-01", "2035-01-01"})
	forged := mustProve(t, prover, credential, questionWith(func(q *Question) { q.AtLeast = 16 }), now)
	forged.Payload = bytes.Replace(forged.Payload, []byte(":16,"), []byte(":18,"), 1)
	for words, answer := range map[string]Signed{
		"trusted issuer":   mustProve(t, prover, selfMade, question, now),
		"trusted function": mustProve(t, Prover{CodeKey: otherPublic}, credential, question, now),
		"another question": mustProve(t, prover, credential, questionWith(func(q *Question) { q.Challenge += "x" }), now),
		"signature":        forged,
	} {
		_, err := Check(answer, question, prover.PublicKey(), issuerPublic, now)
		wantError(t, "Check", err, words)
	}
}

// A host cannot make the holder older by advancing its clock. The function uses the question's date, or else the verifier rejects the
// host's.
func TestTheHostSetsItsClockAhead(t *testing.T) {
	yesterday := now.AddDate(0, 0, -1)
	_, err := prover.Prove(Sign(holder, Presentation{credential, questionOnDate("2030-02-28")}), now)
	wantError(t, "with a date", err, "not 18 years old")
	_, err = Check(mustProve(t, prover, credential, questionOnDate(""), now), questionOnDate(""), prover.PublicKey(), issuerPublic, yesterday)
	wantError(t, "without a date", err, "the host's clock says 2030-03-01")
}

func TestTheHolderRefuses(t *testing.T) {
	for _, c := range []struct {
		q     Question
		words string
	}{
		{question, "<nil>"}, {questionOnDate("2030-03-02"), "<nil>"}, {questionOnDate("2029-03-01"), "not about today"},
		{questionWith(func(q *Question) { q.AtLeast = 30 }), "the age 30"}, {questionWith(func(q *Question) { q.Verifier = "club.example" }), "club.example"},
	} {
		_, err := Present(holder, credential, c.q, "shop.example", 18, now)
		wantError(t, "Present", err, c.words)
	}
}
