package typescript

import (
	"bytes"
	"crypto/sha512"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/policy"
)

// TestTypeScriptClientAWSPolicies checks that the client's policies agree with Go's constraints, for every pair of an AWS attestation
// document and a set of expected measurements. Then the client calls apps on simulated AWS. The checks are in
// clients/typescript/test/aws.ts.
func TestTypeScriptClientAWSPolicies(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	browsertest.NeedPackages(t)
	var minutes atomic.Int64
	world := sim.NewWorld([32]byte{4}, func() time.Time { return forgedAt.Add(time.Duration(minutes.Load()) * time.Minute) })
	v, err := attest.NewVerifier(attest.Config{Root: world.Root()})
	if err != nil {
		t.Fatal(err)
	}
	documents := awsAttestations(t, world)
	codes := map[string]any{}
	constraints := map[string]string{}
	for name, code := range awsCodes() {
		codes[name], constraints[name] = code.forClient(), code.asConstraint()
	}
	build := shopImage(enclave.SGX).MREnclave()
	codes["sgx"] = map[string]string{"mrenclave": hex.EncodeToString(build[:])}
	constraints["sgx"] = fmt.Sprintf("C:%x", build)
	verdicts := []map[string]string{}
	counts := map[string]int{}
	for document, raw := range documents {
		for code, text := range constraints {
			want := verdictOfConstraint(v, raw, text)
			verdicts = append(verdicts, map[string]string{"document": document, "code": code, "want": want})
			counts[want]++
		}
	}
	if len(counts) != 5 {
		t.Fatalf("Go's verdicts are %v, want all five kinds", counts)
	}
	root := world.Root().ID()
	input, err := json.Marshal(map[string]any{"now": forgedAt.UnixMilli(), "root": hex.EncodeToString(root[:]), "documents": documents, "codes": codes, "verdicts": verdicts})
	if err != nil {
		t.Fatal(err)
	}
	site := http.NewServeMux()
	for _, kind := range []enclave.Kind{enclave.Nitro, enclave.NitroTPM} {
		site.Handle("/app/"+string(kind)+"/", startShop(t, world, shopImage(kind), mail.X25519, mailbox.Limits{}))
	}
	site.HandleFunc("/app/clock", func(w http.ResponseWriter, r *http.Request) {
		n, _ := strconv.Atoi(r.URL.Query().Get("minutes"))
		minutes.Add(int64(n))
		fmt.Fprint(w, world.Now().UnixMilli())
	})
	for name, answer := range runTypeScript(t, repo.TypeScriptClient+"/test/aws.ts", input, site) {
		var got struct {
			Checks int
			Failed []string
		}
		if err := json.Unmarshal(answer, &got); err != nil || got.Checks < len(verdicts)+35 || len(got.Failed) > 0 {
			t.Errorf("%s ran %d checks, want at least %d and no failure (parse error: %v): %.3000s %.500s",
				name, got.Checks, len(verdicts)+35, err, strings.Join(got.Failed, "\n"), answer)
		}
		t.Logf("%s: %d checks; Go's verdicts: %v", name, got.Checks, counts)
	}
}

// verdictOfConstraint verifies a document in Go, and returns "accepted" or the error code that the client must give. For an unexpected
// error it returns the message.
func verdictOfConstraint(v *attest.Verifier, document []byte, constraint string) string {
	c, err := policy.ParseConstraint(constraint)
	if err != nil {
		return "policy"
	}
	_, err = attested.Verify(document, attested.Expect{Verifier: v, Constraint: c, Now: forgedAt})
	_, denied := errors.AsType[*policy.Denied](err)
	switch {
	case err == nil:
		return "accepted"
	case denied && strings.Contains(err.Error(), "debug mode"):
		return "debug"
	case denied:
		return "wrong_code"
	case errors.Is(err, attest.ErrUserData):
		return "wrong_key"
	}
	return err.Error()
}

func shopImage(kind enclave.Kind) sim.Image {
	image := sim.App("shop")
	image.Kind = kind
	return image
}

// awsAttestations returns responses to GET /attestation, both valid and faulty, by the name of their case.
func awsAttestations(t *testing.T, world *sim.World) map[string]json.RawMessage {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	all := map[string]json.RawMessage{}
	add := func(name string, image sim.Image, fault func(*simpki.NitroDocument)) {
		machine, err := world.Machine(fmt.Sprint("machine-", len(all)))
		must(err)
		machine.SetNitroFault(fault)
		launched, err := machine.Launch(image)
		must(err)
		source, err := attested.NewSource(attested.Config{Quote: launched.Quote, Collateral: world.Collateral, KeyType: "x25519", PublicKey: make([]byte, 32), Clock: world.Now})
		must(err)
		all[name], err = source.Document(t.Context())
		must(err)
	}
	for _, kind := range []enclave.Kind{enclave.SGX, enclave.AzureSNP, enclave.Nitro, enclave.NitroTPM} {
		add(string(kind), shopImage(kind), nil)
	}
	for _, kind := range []enclave.Kind{enclave.Nitro, enclave.NitroTPM} {
		for _, size := range []int{0, 63, 65} {
			add(fmt.Sprintf("%s with %d bytes", kind, size), shopImage(kind), func(d *simpki.NitroDocument) { d.UserData = append(bytes.Clone(d.UserData), 0)[:size] })
		}
		add(string(kind)+" with the registers of the other kind", shopImage(kind), func(d *simpki.NitroDocument) { d.TPM = !d.TPM })
	}
	debug := shopImage(enclave.Nitro)
	debug.Debug = true
	updated := shopImage(enclave.NitroTPM)
	updated.Firmware = 2
	add("nitro in debug mode", debug, nil)
	add("nitro-tpm on new firmware", updated, nil)
	add("nitro without PCR3", shopImage(enclave.Nitro), func(d *simpki.NitroDocument) { delete(d.PCRs, 3) })
	return all
}

// awsCode is an entry in the "code" list of a client's policy: the PCRs, in hexadecimal, that it expects on one AWS platform.
type awsCode struct {
	kind enclave.Kind
	pcrs map[int]string
}

func (c awsCode) forClient() any {
	return map[string]any{map[enclave.Kind]string{enclave.Nitro: "nitro", enclave.NitroTPM: "nitroTPM"}[c.kind]: c.pcrs}
}

func (c awsCode) asConstraint() string {
	name, first := "NITRO", 0
	if c.kind == enclave.NitroTPM {
		name, first = "NITROTPM", 4
	}
	var tokens []string
	for n, value := range c.pcrs {
		token := fmt.Sprintf("%s_PCR%d:", name, n)
		if n == first {
			token = name + ":"
		}
		tokens = append(tokens, token+value)
	}
	return strings.Join(tokens, " ")
}

// awsCodes returns the entry that matches the shop's image on each platform, and variants with a PCR added, omitted or changed.
func awsCodes() map[string]awsCode {
	all := map[string]awsCode{}
	zeros := strings.Repeat("00", 48)
	for kind, numbers := range map[enclave.Kind][]int{enclave.Nitro: attest.NitroPCRs(), enclave.NitroTPM: attest.NitroTPMPCRs()} {
		right := map[int]string{}
		for _, n := range numbers {
			right[n] = fmt.Sprintf("%x", shopImage(kind).NitroPCR(n))
		}
		add := func(name string, changes map[int]string) {
			pcrs := maps.Clone(right)
			maps.Copy(pcrs, changes)
			maps.DeleteFunc(pcrs, func(_ int, value string) bool { return value == "" })
			all[string(kind)+name] = awsCode{kind, pcrs}
		}
		add("", nil)
		for n := range 13 {
			own := fmt.Sprintf("%x", shopImage(kind).NitroPCR(n))
			for what, value := range map[string]string{"its own": own, "no": "", "another": strings.Repeat("ab", 48), "a zero": zeros, "a short": own[:64]} {
				if value != right[n] {
					add(fmt.Sprintf(" with %s PCR%d", what, n), map[int]string{n: value})
				}
			}
		}
		// A PCR that has only been extended with separator events identifies no code.
		separator, register := sha512.Sum384(make([]byte, 4)), [48]byte{}
		for count := range 10 {
			add(fmt.Sprintf(" with %d separators for a kernel", count), map[int]string{4: hex.EncodeToString(register[:])})
			add(fmt.Sprintf(" with %d separators for a command line", count), map[int]string{9: hex.EncodeToString(register[:]), 11: zeros})
			register = sha512.Sum384(append(register[:], separator[:]...))
		}
	}
	return all
}
