package vectortest

import (
	"bytes"
	"encoding/hex"
	"regexp"
	"testing"
	"time"
)

// Negative is a modified Case, with the verdict of each step of Intel's library.
type Negative struct {
	ID    string
	Label string // what was changed
	Time  int64  // to verify at, in seconds since 1970
	Intel struct{ PCK, TCB, QE, Quote string }
	Base  Case `json:"-"`

	named     map[string]Case
	Bundle    string              // name of Base
	Files     map[string][]string // whole parts that are taken from elsewhere: name of a case, part
	Mutations []Mutation          // in this order
}

// Mutation changes one part.
type Mutation struct {
	Op       string // xor, set, trunc, append or replace
	File     string // the quote where it is empty
	Off, Len int
	Val      byte
	Hex      string
	A, B     string
}

// parts are the names that negatives.json uses.
var parts = map[string]string{
	"": Quote, "quote.bin": Quote, "tcb_info.json": TCBInfo, "qe_identity.json": QEIdentity, "pck_crl.der": PCKCRL, "root_crl.der": RootCRL,
}

// Negatives returns all negatives.
func Negatives(t testing.TB) []Negative {
	t.Helper()
	named := map[string]Case{}
	for _, c := range Cases(t) {
		if c.Name != "" {
			named[c.Name] = c
		}
	}
	var all struct{ Cases []Negative }
	decode(t, "negatives.json", &all)
	for i := range all.Cases {
		n := &all.Cases[i]
		var ok bool
		if n.Base, ok = named[n.Bundle]; !ok {
			t.Fatalf("%s: no case is called %q", n.ID, n.Bundle)
		}
		n.named = named
	}
	if len(all.Cases) == 0 {
		t.Fatal("negatives.json holds no case")
	}
	return all.Cases
}

// At is the time to verify at.
func (n *Negative) At() time.Time { return time.Unix(n.Time, 0).UTC() }

// quoteStepPassed matches the results of Intel's quote verification for genuine evidence, whatever its TCB status.
var quoteStepPassed = regexp.MustCompile(
	`^STATUS_(OK|TCB_(SW_HARDENING_NEEDED|CONFIGURATION_(AND_SW_HARDENING_)?NEEDED|OUT_OF_DATE(_CONFIGURATION_NEEDED)?|TD_RELAUNCH_ADVISED(_CONFIGURATION_NEEDED)?))\(`)

// IntelRefuses says whether any step of Intel's library refuses.
func (n *Negative) IntelRefuses() bool {
	for _, step := range []string{n.Intel.PCK, n.Intel.TCB, n.Intel.QE} {
		if step != "STATUS_OK(0)" {
			return true
		}
	}
	return !quoteStepPassed.MatchString(n.Intel.Quote)
}

// Read returns the content of each part, with the mutations applied.
func (n *Negative) Read(t testing.TB) map[string][]byte {
	t.Helper()
	content := n.Base.Read(t)
	for name, from := range n.Files {
		other, ok := n.named[from[0]]
		if !ok || parts[name] == "" || parts[from[1]] == "" {
			t.Fatalf("%s: cannot take %s from %v", n.ID, name, from)
		}
		content[parts[name]] = Read(t, other.Files[parts[from[1]]])
	}
	for _, m := range n.Mutations {
		part := parts[m.File]
		raw, err := m.apply(content[part])
		if part == "" || err != "" {
			t.Fatalf("%s: %s of %q: %s", n.ID, m.Op, m.File, err)
		}
		content[part] = raw
	}
	return content
}

// apply returns raw with the mutation applied, or an error if it does not fit.
func (m *Mutation) apply(raw []byte) ([]byte, string) {
	raw = bytes.Clone(raw)
	data, err := hex.DecodeString(m.Hex)
	if err != nil {
		return nil, "not hexadecimal"
	}
	switch m.Op {
	case "xor":
		raw[m.Off] ^= m.Val
	case "set":
		copy(raw[m.Off:], data)
	case "trunc":
		raw = raw[:m.Len]
	case "append":
		raw = append(raw, data...)
	case "replace":
		if !bytes.Contains(raw, []byte(m.A)) {
			return nil, "nothing to replace"
		}
		raw = bytes.Replace(raw, []byte(m.A), []byte(m.B), 1)
	default:
		return nil, "unknown operation"
	}
	return raw, ""
}
