package quote

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/vectortest"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
)

// referenceLine is the input of quote verify --batch for evidence in files.
func referenceLine(id string, files map[string]string, at time.Time) map[string]string {
	line := maps.Clone(files)
	line["id"], line["at"] = id, at.Format(time.RFC3339)
	return line
}

// runBatch passes the lines to 'quote verify --batch', which must succeed, and returns its verdicts.
func runBatch(t *testing.T, base string, lines []map[string]string) []verification.Verdict {
	t.Helper()
	var in, out, errs bytes.Buffer
	enc := json.NewEncoder(&in)
	for _, l := range lines {
		if err := enc.Encode(l); err != nil {
			t.Fatal(err)
		}
	}
	if code := run(t.Context(), []string{"quote", "verify", "--batch", "-", "--base", base}, nil, &in, &out, &errs); code != 0 {
		t.Fatalf("exit code %d: %s", code, &errs)
	}
	var got []verification.Verdict
	for dec := json.NewDecoder(&out); ; {
		var v struct {
			verification.Verdict
			Claims json.RawMessage `json:"claims"`
		}
		if err := dec.Decode(&v); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		if v.OK && len(v.Claims) == 0 {
			t.Errorf("%s: accepted without claims", v.ID)
		}
		got = append(got, v.Verdict)
	}
	if len(got) != len(lines) {
		t.Fatalf("%d lines out for %d in", len(got), len(lines))
	}
	return got
}

func TestReferenceCases(t *testing.T) {
	t.Parallel()
	dir, cases := vectortest.Dir(t), vectortest.Cases(t)
	var lines []map[string]string
	for i := range cases {
		lines = append(lines, referenceLine(cases[i].ID, cases[i].Files, cases[i].At()))
	}
	ran := map[string]int{}
	for i, got := range runBatch(t, dir, lines) {
		c := &cases[i]
		kind := fmt.Sprintf("version %d", c.Version)
		switch {
		case string(got.ID) != strconv.Quote(c.ID):
			t.Fatalf("line %d is %s, want %s", i, got.ID, c.ID)
		case c.Expect.PCKChain == "OK" || got.OK:
			// Where Intel's library refuses the chain only for the age of its root certificate, ours may accept it, and
			// then reports the same status.
			if string(got.Status) != c.Expect.Status {
				t.Errorf("%s: status %q (%s), want %q", c.ID, got.Status, got.Error, c.Expect.Status)
			}
		default:
			kind += " refused chain"
		}
		ran[kind]++
	}
	if ran["version 3"] == 0 || ran["version 4"] == 0 {
		t.Errorf("ran %v: no case of one version", ran)
	}
	t.Logf("reference cases through quote verify --batch: %v", ran)
}

var refusalOfGenuine = regexp.MustCompile(`no policy accepts this TCB status|"got":"a debug enclave"|"clause":"firmware"`)

// TestReferenceCollateral imports genuine Intel collateral into a directory under the default root, and verifies quotes with that
// directory.
func TestReferenceCollateral(t *testing.T) {
	t.Parallel()
	dir, cases := vectortest.Dir(t), vectortest.Cases(t)
	sites, ran := t.TempDir(), map[string]int{}
	for i := 0; i < len(cases); i += 19 {
		c := &cases[i]
		if c.Expect.PCKChain != "OK" {
			continue
		}
		site, l := filepath.Join(sites, c.ID), referenceLine(c.ID, c.Files, c.At())
		var out, errs bytes.Buffer
		do := func(args ...string) {
			t.Helper()
			out.Reset()
			code := run(t.Context(), append(args, "--json", "--at", l["at"]), nil, nil, &out, &errs)
			// Much of the recorded evidence is genuine, but refused. The command then prints its claims too.
			refused := args[0] == "quote" && refusalOfGenuine.Match(out.Bytes())
			if code != 0 && !refused {
				t.Fatalf("%s: %v: exit code %d: %s", c.ID, args, code, &errs)
			}
		}
		do("collateral", "import", "--base", dir, "--collateral-dir", site, "--quote", l["quote"], "--tcb-info", l["tcb_info"],
			"--qe-identity", l["qe_identity"], "--pck-crl", l["pck_crl"], "--root-crl", l["root_crl"], "--tcb-chain", l["tcb_chain"])
		if !bytes.Contains(out.Bytes(), []byte(`"root":"intel","simulated":false`)) {
			t.Errorf("%s: import prints %s, want Intel's root", c.ID, &out)
		}
		do("collateral", "show", "--collateral-dir", site)
		do("quote", "verify", "--quote", filepath.Join(dir, l["quote"]), "--collateral-dir", site)
		var v struct{ Status string }
		if err := json.Unmarshal(out.Bytes(), &v); err != nil || v.Status != c.Expect.Status {
			t.Errorf("%s: status %q (%v), want %q", c.ID, v.Status, err, c.Expect.Status)
		}
		ran[fmt.Sprintf("version %d", c.Version)]++
	}
	if ran["version 3"] == 0 || ran["version 4"] == 0 {
		t.Errorf("ran %v: no case of one version", ran)
	}
	t.Logf("reference collateral through a directory: %v", ran)
}

func TestReferenceNegatives(t *testing.T) {
	t.Parallel()
	dir, negatives, out := vectortest.Dir(t), vectortest.Negatives(t), t.TempDir()
	var lines []map[string]string
	for i := range negatives {
		n := &negatives[i]
		files := map[string]string{}
		for part, raw := range n.Read(t) {
			files[part] = filepath.Join(out, n.ID+"-"+part)
			if err := os.WriteFile(files[part], raw, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		lines = append(lines, referenceLine(n.ID, files, n.At()))
	}
	refused, byIntel := 0, 0
	for i, got := range runBatch(t, dir, lines) {
		n := &negatives[i]
		if !got.OK {
			refused++
		}
		if !n.IntelRefuses() {
			continue // we may be stricter than Intel; the tests of package attest list these cases
		}
		byIntel++
		if got.OK {
			t.Errorf("%s: accepted with status %s; Intel says %+v", n.ID, got.Status, n.Intel)
		}
	}
	if byIntel == 0 {
		t.Error("no negative ran that Intel refuses")
	}
	t.Logf("reference negatives through quote verify --batch: %d of %d refused; Intel's library refuses %d of them",
		refused, len(negatives), byIntel)
}
