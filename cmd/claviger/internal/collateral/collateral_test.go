package collateral

import (
	"bytes"
	"encoding/pem"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/attest/simpki/pcsserver"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/sim"
)

// A fetch from a PCCS with a private CA fails before it sends a request, unless --ca-file names that CA.
func TestFetchFromPCCSWithItsOwnCA(t *testing.T) {
	t.Parallel()
	world := sim.NewWorld([32]byte{'t'}, nil)
	handler, err := pcsserver.New(pcsserver.Config{PKI: world.PKI(), PCCS: true})
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewUnstartedServer(handler)
	server.Config.ErrorLog = log.New(io.Discard, "", 0) // the server would log the failed handshake
	server.StartTLS()
	defer server.Close()
	dir := t.TempDir()
	root, ca := filepath.Join(dir, "root.pem"), filepath.Join(dir, "ca.pem")
	if err := verification.WriteRoot(root, world.Root()); err != nil {
		t.Fatal(err)
	}
	raw := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	if err := os.WriteFile(ca, raw, 0o600); err != nil {
		t.Fatal(err)
	}
	var out, errs bytes.Buffer
	fetch := []string{"collateral", "fetch", "--json", "--url", server.URL, "--tee", "tdx", "--fmspc", "50806F000000", "--root", root, "--collateral-dir", dir}
	if code := run(t.Context(), fetch, nil, nil, &out, &errs); code != 1 || !strings.Contains(errs.String(), `"reason":"tls"`) {
		t.Errorf("fetch without --ca-file: exit code %d, want 1 and the reason tls: %s", code, &errs)
	}
	if len(handler.Requests()) != 0 {
		t.Error("the request was sent to an unknown service")
	}
	if code := run(t.Context(), append(fetch, "--ca-file", ca), nil, nil, &out, &errs); code != 0 {
		t.Errorf("fetch with --ca-file: exit code %d, want 0: %s", code, &errs)
	}
}

// parseSetName is the inverse of pcs.Request.String, and rejects all other file names.
func TestParseSetName(t *testing.T) {
	t.Parallel()
	fmspc := [6]byte{0x50, 0x80, 0x6f}
	for _, r := range []pcs.Request{
		{TEE: "tdx", FMSPC: fmspc, CA: pcs.PlatformCA},
		{TEE: "sgx", FMSPC: fmspc, CA: pcs.ProcessorCA, Update: pcs.Early},
		{TEE: "sgx", FMSPC: fmspc, CA: pcs.PlatformCA, Update: pcs.Standard},
		{TEE: "sgx", FMSPC: fmspc, CA: pcs.PlatformCA, Evaluation: 17},
	} {
		if got, ok := parseSetName(r.String() + ".json"); !ok || got != r {
			t.Errorf("parseSetName(%s.json) = %v, %v; want the original request", r, got, ok)
		}
	}
	for _, name := range []string{
		"", ".json", "pck-platform.pem", "tdx-50806f000000-platform", "tdx-50806F000000-platform.json", "tdx-50806f0000-platform.json",
		"amd-50806f000000-platform.json", "tdx-50806f000000-root.json", "tdx-50806f000000-platform-late.json", "tdx-50806f000000-platform-e0.json",
		"tdx-50806f000000-platform-e017.json", "tdx-50806f000000-platform-e-1.json", "tdx-50806f000000-platform-.json", "tdx-50806f000000-platform-early-x.json",
	} {
		if got, ok := parseSetName(name); ok {
			t.Errorf("parseSetName(%q) = %v, want it rejected", name, got)
		}
	}
}

// Line breaks in untrusted collateral must not produce rows that look like the command's own output.
func TestCollateralCannotForgeOutputRows(t *testing.T) {
	t.Parallel()
	const forged = "verdict         genuine"
	document := `{"tcbInfo":{"id":"TDX\n` + forged + `","fmspc":"50806f000000\n` + forged + `","issueDate":"2026-01-01T00:00:00Z","nextUpdate":"2036-01-01T00:00:00Z"},"signature":"00"}`
	var out bytes.Buffer
	s := &cli.Streams{Out: &out, Err: &out}
	if err := showCollateral(s, &attest.Collateral{TCBInfo: []byte(document)}, time.Unix(1_780_000_000, 0)); err != nil {
		t.Fatal(err)
	}
	if strings.Count(out.String(), forged) != 2 || strings.Contains(out.String(), "\n"+forged) {
		t.Errorf("want the forged text twice, and never at the start of a line, got:\n%s", &out)
	}
}

// A PCCS that has stopped refreshing serves collateral that is valid for weeks, but admits no node.
func TestCollateralThatAdmitsNoNodeGetsAWarning(t *testing.T) {
	t.Parallel()
	world := sim.NewWorld([32]byte{'t'}, nil)
	root := filepath.Join(t.TempDir(), "root.pem")
	if err := verification.WriteRoot(root, world.Root()); err != nil {
		t.Fatal(err)
	}
	for days, wantWarning := range map[int]bool{0: false, 1: false, 5: true} {
		lastRefresh := func() time.Time { return world.Now().AddDate(0, 0, -days) }
		handler, err := pcsserver.New(pcsserver.Config{PKI: world.PKI(), Clock: lastRefresh, PCCS: true})
		if err != nil {
			t.Fatal(err)
		}
		server := httptest.NewServer(handler)
		defer server.Close()
		dir := t.TempDir()
		fetch := "fetch --tee tdx --fmspc 50806f000000 --url " + server.URL
		for _, c := range []struct{ command, warning string }{
			{fetch, "no node can join"},
			{"show", "no node can join"},
			{fetch + " --json", `"too_old_for_nodes"`},
		} {
			var out bytes.Buffer
			args := append(strings.Fields("collateral "+c.command), "--root", root, "--collateral-dir", dir)
			if code := run(t.Context(), args, nil, nil, &out, &out); code != 0 {
				t.Fatalf("%s: exit code %d, want 0: %s", c.command, code, &out)
			}
			if warns := strings.Contains(out.String(), c.warning); warns != wantWarning {
				t.Errorf("%s, after %d days: warning = %t, want %t:\n%s", c.command, days, warns, wantWarning, &out)
			}
		}
	}
}
