package files

import (
	"encoding/base64"
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/paste"
)

// An SEV-SNP report begins like an Intel quote. The error must identify it as a report, and not as a damaged quote.
func TestSNPReportIsNotMistakenForAQuote(t *testing.T) {
	t.Parallel()
	report := []byte{0: 3, 0x34: 1, 0x49F: 0}
	for _, file := range [][]byte{report, base64.StdEncoding.AppendEncode(nil, report)} {
		for _, form := range []Form[[]byte]{Quote, CRL, Chain, Document} {
			if _, err := form.Decode(file); !errors.Is(err, paste.ErrForm) || !strings.Contains(err.Error(), "SEV-SNP") {
				t.Errorf("decode %.8q as %q: got %v, want ErrForm with a mention of SEV-SNP", file, form.kind, err)
			}
		}
	}
}

func TestJSONIsNotMistakenForWhatItsStringsHold(t *testing.T) {
	t.Parallel()
	for _, p := range phrases {
		file := []byte("\ufeff\r\n" + `{"tcb_info_issuer_chain": "` + p.phrase + `"}`)
		_, err := Bundle.Decode(file)
		if !errors.Is(err, paste.ErrForm) || !strings.Contains(err.Error(), "JSON form of another verifier") {
			t.Errorf("decode %q as a bundle: got %v, want it called the JSON of another verifier", file, err)
		}
	}
}

func FuzzKindOf(f *testing.F) {
	for _, seed := range []string{"", "MZ", "\x30\x82", "\x00\x14\x00\x0b\x00", "000000 00\n*\n000010\n", "[1, 2]"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		if kind := KindOf(raw); Expect(raw, kind) != nil {
			t.Errorf("Expect rejects %q as the kind that KindOf returns for it", raw)
		}
	})
}
