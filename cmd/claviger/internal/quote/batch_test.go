package quote

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/vectortest"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// pkiStart is when the simulated PKI becomes valid. The tests verify quotes on the following days.
var pkiStart = time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)

// batchFiles writes n quotes of one platform (q0.bin …) and their collateral to a directory. All files are an hour old.
func batchFiles(t testing.TB, n int) string {
	t.Helper()
	dir := t.TempDir()
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{1}, Now: pkiStart})
	if err != nil {
		t.Fatal(err)
	}
	platform, err := pki.Platform(simpki.PlatformConfig{Name: "batch"})
	if err != nil {
		t.Fatal(err)
	}
	c, err := pki.Collateral(attest.SGX, platform.FMSPC(), pkiStart.Add(36*time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	files := map[string][]byte{
		"tcb.json": c.TCBInfo, "qe.json": c.QEIdentity, "pck.der": c.PCKCRL, "root.der": c.RootCRL, "chain.pem": c.TCBSigningChain,
		"root.pem": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pki.RootCertificate()}),
	}
	for i := range n {
		r := sgx.Report{MREnclave: [32]byte{0xee}, ReportData: [64]byte{byte(i), byte(i >> 8)}}
		r.Attributes[0] = 0x05
		if files[fmt.Sprintf("q%d.bin", i)], err = platform.QuoteSGX(r); err != nil {
			t.Fatal(err)
		}
	}
	for name, raw := range files {
		writeAged(t, filepath.Join(dir, name), raw)
	}
	return dir
}

func writeAged(t testing.TB, name string, raw []byte) {
	t.Helper()
	old := time.Now().Add(-time.Hour)
	if err := errors.Join(os.WriteFile(name, raw, 0o600), os.Chtimes(name, old, old)); err != nil {
		t.Fatal(err)
	}
}

// batchText returns a batch line for a quote of batchFiles. The pairs in change replace parts of the line.
func batchText(quote string, change ...string) string {
	line := fmt.Sprintf(`{"id":%q,"quote":%q,"tcb_info":"tcb.json","qe_identity":"qe.json","pck_crl":"pck.der","root_crl":"root.der",`+
		`"tcb_chain":"chain.pem","at":"2026-03-02T12:00:00Z"}`, quote, quote)
	return strings.NewReplacer(change...).Replace(line) + "\n"
}

func batchArgs(dir string) []string {
	return []string{"quote", "verify", "--batch", "-", "--base", dir, "--root", filepath.Join(dir, "root.pem")}
}

// A batch gives the same answers as verifying each line alone, and in the same order, even with invalid lines in between.
func TestBatchMatchesSingleVerifications(t *testing.T) {
	t.Parallel()
	dir := batchFiles(t, 60)
	raw, err := os.ReadFile(filepath.Join(dir, "q0.bin"))
	if err != nil {
		t.Fatal(err)
	}
	raw[112] ^= 1
	writeAged(t, filepath.Join(dir, "bad.bin"), raw)
	writeAged(t, filepath.Join(dir, "bad.json"), []byte("{"))
	var lines []string
	for i := range 60 {
		quote := fmt.Sprintf("q%d.bin", i)
		lines = append(lines, batchText(quote))
		switch i % 6 {
		case 0:
			lines = append(lines, batchText("bad.bin"))
		case 1:
			lines = append(lines, batchText(quote, "tcb.json", "bad.json"))
		case 2:
			lines = append(lines, batchText(quote, "root.der", "nothing.der"))
		case 3:
			lines = append(lines, "no JSON\n")
		case 4:
			lines = append(lines, strings.Repeat("x", 65<<10)+"\n")
		case 5:
			lines = append(lines, batchText(quote, "2026-03-02", "2036-03-02"))
		}
	}
	answer := func(in string) (string, int) {
		var out, errs bytes.Buffer
		code := run(t.Context(), batchArgs(dir), nil, strings.NewReader(in), &out, &errs)
		return out.String(), code
	}
	var want strings.Builder
	stages := map[string]int{}
	for i, line := range lines {
		text, _ := answer(line)
		text = strings.Replace(text, "line 1", fmt.Sprint("line ", i+1), 1) // the cause may name a line within the line
		var v struct{ Stage string }
		if err := json.Unmarshal([]byte(text), &v); err != nil {
			t.Fatal(err)
		}
		stages[v.Stage]++
		want.WriteString(text)
	}
	if stages[""] != 60 || stages["signature"] != 10 || stages["input"] != 30 || len(stages) < 4 {
		t.Fatalf("answers by stage = %v, want 60 valid, 10 of signature, 30 of input, and another stage", stages)
	}
	if got, code := answer(strings.Join(lines, "")); got != want.String() || code != cli.ExitFailed {
		t.Errorf("exit code %d; a batch gives\n%s\none by one gives\n%s", code, got, want.String())
	}
}

// A line of a batch file can read its quote from standard input. A second such line finds the input empty, and fails.
func TestBatchLineNamesStandardInput(t *testing.T) {
	t.Parallel()
	dir := batchFiles(t, 2)
	name := filepath.Join(dir, "lines")
	writeAged(t, name, []byte(batchText("q0.bin")+batchText("-")+batchText("q1.bin")+batchText("-")))
	quote, err := os.ReadFile(filepath.Join(dir, "q1.bin"))
	if err != nil {
		t.Fatal(err)
	}
	args := batchArgs(dir)
	args[3] = name
	var out, errs bytes.Buffer
	run(t.Context(), args, nil, bytes.NewReader(quote), &out, &errs)
	var oks []bool
	for line := range strings.Lines(out.String()) {
		oks = append(oks, strings.Contains(line, `"ok":true`))
	}
	if fmt.Sprint(oks) != "[true true true false]" {
		t.Errorf("verdicts = %v, want only the last line to fail: %s", oks, &errs)
	}
}

// A caller may rewrite a collateral file between two lines of a running batch. Each line must use the current content.
func TestBatchSeesChangedCollateral(t *testing.T) {
	t.Parallel()
	dir := batchFiles(t, 1)
	name := filepath.Join(dir, "tcb.json")
	good, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	bad := bytes.Replace(good, []byte(`"version":3`), []byte(`"version":4`), 1)
	if bytes.Equal(bad, good) {
		t.Fatal("the TCB info has no version field to corrupt")
	}
	in, lines := io.Pipe()
	answers, out := io.Pipe()
	end := make(chan int)
	go func() { end <- run(t.Context(), batchArgs(dir), nil, in, out, io.Discard) }()
	read := bufio.NewReader(answers)
	for i := range 40 {
		raw, ok := good, i%2 == 0
		if !ok {
			raw = bad
		}
		if i > 0 { // the first round uses the original file, which is old enough to be cached
			if err := os.WriteFile(name, raw, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		io.WriteString(lines, batchText("q0.bin"))
		if answer, err := read.ReadString('\n'); err != nil || strings.Contains(answer, `"ok":true`) != ok {
			t.Fatalf("answer %d = %s, %v; want ok: %t", i, answer, err, ok)
		}
	}
	lines.Close()
	if code := <-end; code != cli.ExitDone {
		t.Errorf("exit code %d, want 0", code)
	}
}

// blockedTerminal blocks every read and write until over is closed. It signals on reached when a call blocks.
type blockedTerminal struct{ reached, over chan struct{} }

func (s blockedTerminal) blockUntilOver() {
	select {
	case s.reached <- struct{}{}:
	case <-s.over:
	}
	<-s.over
}

func (s blockedTerminal) Write(b []byte) (int, error) { s.blockUntilOver(); return len(b), nil }
func (s blockedTerminal) Read([]byte) (int, error)    { s.blockUntilOver(); return 0, io.EOF }

func TestBatchEndsWhenInterrupted(t *testing.T) {
	t.Parallel()
	dir := batchFiles(t, 1)
	terminal := blockedTerminal{make(chan struct{}), make(chan struct{})}
	defer close(terminal.over)
	lines := strings.Repeat(batchText("q0.bin"), 100)
	for name, c := range map[string]struct {
		in  io.Reader
		out io.Writer
	}{
		"waiting for input":  {io.MultiReader(strings.NewReader(lines), terminal), io.Discard},
		"waiting for output": {strings.NewReader(lines), terminal},
	} {
		ctx, interrupt := context.WithCancelCause(t.Context())
		var errs bytes.Buffer
		end := make(chan int)
		go func() { end <- run(ctx, batchArgs(dir), nil, c.in, c.out, &errs) }()
		<-terminal.reached
		interrupt(errors.New("Ctrl-C"))
		if code := <-end; code != cli.ExitFailed || !strings.Contains(errs.String(), "stopped before the end of the batch: Ctrl-C") {
			t.Errorf("interrupt while %s: exit code %d, want 1 and the cause: %s", name, code, &errs)
		}
	}
}

// BenchmarkBatch verifies all reference cases in turns: as one batch, and with one command for each. It prints how many times
// as fast the batch is.
func BenchmarkBatch(b *testing.B) {
	dir, cases := vectortest.Dir(b), vectortest.Cases(b)
	var lines bytes.Buffer
	var single [][]string
	for i := range cases {
		c := &cases[i]
		line := referenceLine(c.ID, c.Files, c.At())
		if err := json.NewEncoder(&lines).Encode(line); err != nil {
			b.Fatal(err)
		}
		single = append(single, []string{"quote", "verify", "--json", "--base", dir, "--quote", line["quote"], "--tcb-info", line["tcb_info"],
			"--qe-identity", line["qe_identity"], "--pck-crl", line["pck_crl"], "--root-crl", line["root_crl"], "--tcb-chain", line["tcb_chain"], "--at", line["at"]})
	}
	var together, alone time.Duration
	for b.Loop() {
		start := time.Now()
		if code := run(b.Context(), []string{"quote", "verify", "--batch", "-", "--base", dir}, nil, bytes.NewReader(lines.Bytes()), io.Discard, io.Discard); code != 0 {
			b.Fatalf("exit code %d", code)
		}
		middle := time.Now()
		for _, args := range single {
			run(b.Context(), args, nil, nil, io.Discard, io.Discard) // refusals are answers
		}
		together, alone = together+middle.Sub(start), alone+time.Since(middle)
	}
	ratio := float64(alone) / float64(together)
	b.Logf("%d quotes on %d cores: a batch is %.1f times as fast as one at a time", len(cases), runtime.GOMAXPROCS(0), ratio)
	b.ReportMetric(ratio, "ratio")
}
