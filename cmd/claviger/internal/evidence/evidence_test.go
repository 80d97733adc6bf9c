package evidence

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// A report is untrusted input, so the command must escape its control characters before it prints them.
func TestReportCannotControlTheTerminal(t *testing.T) {
	t.Parallel()
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{1}, Now: time.Now()})
	if err != nil {
		t.Fatal(err)
	}
	ak, err := pki.AK()
	if err != nil {
		t.Fatal(err)
	}
	machine, err := pki.Platform(simpki.PlatformConfig{Name: "m"})
	if err != nil {
		t.Fatal(err)
	}
	below, err := machine.Paravisor(simpki.AzureVM{SNP: &snp.Report{}}, &ak.PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	const jsonAt = 1236
	words := bytes.Replace(below.Report[jsonAt:], []byte(`"secure-boot":true`), []byte("\"secure-boot\":\"\u009b2J\u202efaked\""), 1)
	report := append(below.Report[:jsonAt:jsonAt], words...)
	binary.LittleEndian.PutUint32(report[jsonAt-20:], uint32(len(words)+20))
	binary.LittleEndian.PutUint32(report[jsonAt-4:], uint32(len(words)))
	file := filepath.Join(t.TempDir(), "report")
	if err := os.WriteFile(file, report, 0o600); err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	line := fmt.Sprintf(`{"kind":"azure-hcl","files":{"hcl_report":%q}}`, file)
	if err := verifyBatch(t.Context(), &cli.Streams{In: strings.NewReader(line), Out: &out}, "-"); err != nil {
		t.Fatal(err)
	}
	if output := out.String(); !strings.Contains(output, "faked") || strings.ContainsAny(output, "\u009b\u202e") {
		t.Errorf("output = %q, want the injected text without its control characters", output)
	}
}
