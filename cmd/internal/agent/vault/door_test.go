package vault

import (
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

func TestFlags(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]string{
		"--vault 127.0.0.1:8200": "", "--vault http://localhost:8200/": "", "--vault [::1]:8200": "", "--vault unix:///run/v": "",
		"--vault 0.0.0.0:8200": "not loopback", "--vault 0.0.0.0:8200 --vault-any-address-unsafe": "",
		"--vault :8200": "IP address", "--vault vault.example:8200": "IP address", "--vault https://127.0.0.1:8200": "no TLS",
		"--vault [::1]:1 --vault-key a=rsa-2048": "NAME=TYPE", "--vault [::1]:1 --vault-key a=ed25519,derived": "NAME=TYPE", "": "need --vault ADDRESS",
		"--listen 127.0.0.1:1 --vault 127.0.0.1:2": "--listen needs --token-file", "--vault [::1]:1 --token-file t": "need --listen ADDRESS",
		"--vault [::1]:1 --listen 0.0.0.0:2 --token-file t": "not loopback", "--vault [::1]:1 --listen unix:///run/a --token-file t": "",
	} {
		d, flags := new(Door), pflag.NewFlagSet("", pflag.ContinueOnError)
		d.Register(flags)
		if err := flags.Parse(strings.Fields(args + " --vault-token-file token")); err != nil {
			t.Fatal(err)
		}
		if _, err := d.Wanted(); (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: %v, want %q", args, err, want)
		}
	}
}

func TestTokenFile(t *testing.T) {
	t.Parallel()
	if runtime.GOOS == "windows" {
		return // guests run Linux
	}
	name := filepath.Join(t.TempDir(), "token")
	first, err := loadOrCreateToken(name, vaultTokenPrefix)
	if again, _ := loadOrCreateToken(name, vaultTokenPrefix); err != nil || again != first {
		t.Fatalf("a restart changes the token: %v", err)
	}
	sealing := &listener{seals: true, tokenFile: name, tcp: netip.MustParseAddrPort("127.0.0.1:0")}
	defer sealing.close()
	if err := sealing.open(); err == nil || !strings.Contains(err.Error(), "does not contain an agent token for this flag") {
		t.Errorf("the token for Vault's API is not refused as the token for sealing: %v", err)
	}
	for what, plant := range map[string]func(string) error{
		"a link":          func(to string) error { return os.Symlink(name, to) },
		"another's token": func(to string) error { return os.WriteFile(to, []byte("hvs.root"), 0o600) },
		"a file for all": func(to string) error {
			_ = os.WriteFile(to, []byte(testToken), 0o600) // Chmod reports it
			return os.Chmod(to, 0o644)
		},
	} {
		planted := filepath.Join(t.TempDir(), "token")
		if err := plant(planted); err != nil {
			t.Fatal(err)
		}
		if _, err := loadOrCreateToken(planted, vaultTokenPrefix); err == nil {
			t.Errorf("%s is taken as the token", what)
		}
	}
}
