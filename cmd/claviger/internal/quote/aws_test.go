package quote

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/vectortest"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
)

func expectExit(t *testing.T, stdin string, code int, want string, args ...string) {
	t.Helper()
	var out bytes.Buffer
	if got := run(t.Context(), args, nil, strings.NewReader(stdin), &out, &out); got != code || !strings.Contains(out.String(), want) {
		t.Errorf("%v: exit code %d, want %d and %q:\n%s", args, got, code, want, &out)
	}
}

func TestAWSNeedsNoCollateral(t *testing.T) {
	t.Parallel()
	world, dir := sim.NewWorld([32]byte{'a'}, nil), t.TempDir()
	root := filepath.Join(dir, "root.pem")
	if err := verification.WriteRoot(root, world.Root()); err != nil {
		t.Fatal(err)
	}
	machine, err := world.Machine("m")
	if err != nil {
		t.Fatal(err)
	}
	quoteOf := func(image sim.Image) string {
		tee, err := machine.Launch(image)
		if err != nil {
			t.Fatal(err)
		}
		raw, err := tee.Quote(t.Context(), [64]byte{7})
		if err != nil {
			t.Fatal(err)
		}
		return string(raw)
	}
	verify := func(stdin string, code int, want string, args ...string) {
		t.Helper()
		expectExit(t, stdin, code, want, append([]string{"quote", "verify", "--root", root, "--quote", "-"}, args...)...)
	}
	reportData := "07" + strings.Repeat("00", 63)
	instance, nitro := sim.Image{Kind: enclave.NitroTPM, Name: "app"}, sim.Image{Kind: enclave.Nitro, Name: "app"}
	for image, other := range map[sim.Image]sim.Image{instance: nitro, nitro: instance} {
		raw, pcr2 := quoteOf(image), fmt.Sprintf("%x", image.NitroPCR(2))
		for _, file := range []string{raw, base64.StdEncoding.EncodeToString([]byte(raw)) + "\n", hex.EncodeToString([]byte(raw)), hex.Dump([]byte(raw))} {
			expectExit(t, file, 0, pcr2, "quote", "inspect", "-")
			verify(file, 0, pcr2, "--constraint", image.Constraint(), "--report-data", reportData)
		}
		expectExit(t, raw, 0, `"2":"`+pcr2, "quote", "inspect", "--json", "-")
		verify(raw, 0, "SIMULATED root", "--collateral-dir", dir)
		verify(raw, 1, "got "+string(image.Kind)+" evidence", "--constraint", other.Constraint(), "--report-data", reportData)
		verify(raw, 2, "--report-data is missing", "--constraint", image.Constraint())
		verify(raw, 1, "has expired", "--at", world.Now().Add(4*time.Hour).Format(time.RFC3339))
		verify(raw[:len(raw)-1], 1, "truncated")
		verify(raw+"x", 1, "trailing bytes")
		expectExit(t, raw, 1, "do not chain to the root", "quote", "verify", "--quote", "-")

		clitest.Write(t, filepath.Join(dir, "document"), raw)
		line := fmt.Sprintf(`{"quote":"document","at":%d}`, world.Now().Unix())
		expectExit(t, line, 0, `"ok":true`, "quote", "verify", "--root", root, "--base", dir, "--batch", "-")
	}
	nitro.Debug = true
	verify(quoteOf(nitro), 1, "debug mode")
	verify(quoteOf(sim.App("app")), 2, "--tcb-info is missing")
}

// Genuine AWS documents can be inspected and verified, although their user_data does not have the length that a key request needs.
func TestGenuineAWSDocuments(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ file, at, want string }{
		{"5a2eac9dac9d983e", "1695337797", "user data       48656c6c6f20576f"},
		{"234f1201a137f93d", "1616018515", "none: user_data has 0 bytes"},
		{"8d02c24a9752e925", "1774478165", "PCR2            518923b0"},
	} {
		raw := string(vectortest.Read(t, "platforms/nitro/"+c.file+".cbor"))
		expectExit(t, raw, 0, c.want, "quote", "inspect", "-")
		expectExit(t, raw, 0, c.want, "quote", "verify", "--quote", "-", "--at", c.at)
	}
}
