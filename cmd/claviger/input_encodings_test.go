package main

import (
	"bytes"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/fn"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/sim"
)

// savers re-encode a file in the ways that editors, shells and other tools do.
var savers = map[string]func([]byte) []byte{
	"as it is":             func(raw []byte) []byte { return raw },
	"byte-order mark":      func(raw []byte) []byte { return append([]byte("\ufeff"), raw...) },
	"UTF-16":               func(raw []byte) []byte { return encodeUTF16(raw, binary.LittleEndian, "\ufeff") },
	"UTF-16BE":             func(raw []byte) []byte { return encodeUTF16(raw, binary.BigEndian, "\ufeff") },
	"UTF-16 without mark":  func(raw []byte) []byte { return encodeUTF16(raw, binary.LittleEndian, "") },
	"line ends of Windows": func(raw []byte) []byte { return bytes.ReplaceAll(raw, []byte("\n"), []byte("\r\n")) },
	"a final newline":      func(raw []byte) []byte { return append(bytes.Clone(raw), '\n') },
	"no final newline":     func(raw []byte) []byte { return bytes.TrimRight(raw, "\n") },
	"indented":             func(raw []byte) []byte { return indentJSON(raw, "    ") },
	"indented by tabs":     func(raw []byte) []byte { return indentJSON(raw, "\t") },
	"hexadecimal":          func(raw []byte) []byte { return hex.AppendEncode(nil, raw) },
	"hexadecimal, capital": func(raw []byte) []byte { return append(bytes.ToUpper(hex.AppendEncode(nil, raw)), '\r', '\n') },
	"Base64":               func(raw []byte) []byte { return base64.StdEncoding.AppendEncode(nil, raw) },
	"Base64 in lines":      func(raw []byte) []byte { return wrapLines(base64.StdEncoding.EncodeToString(raw), 76) },
	"text around":          func(raw []byte) []byte { return append([]byte("subject=CN = Intel SGX TCB Signing\n\n"), raw...) },
}

func encodeUTF16(raw []byte, order binary.AppendByteOrder, mark string) (out []byte) {
	for _, u := range utf16.Encode([]rune(mark + string(raw))) {
		out = order.AppendUint16(out, u)
	}
	return out
}

func indentJSON(raw []byte, by string) []byte {
	var out bytes.Buffer
	if json.Indent(&out, raw, "", by) != nil {
		return raw
	}
	return out.Bytes()
}

func wrapLines(text string, width int) []byte {
	var out bytes.Buffer
	for len(text) > width {
		out.WriteString(text[:width] + "\n")
		text = text[width:]
	}
	return append(out.Bytes(), text+"\n"...)
}

// These are lists of keys of savers, each followed by a comma.
const (
	textForms   = "byte-order mark, UTF-16, UTF-16BE, line ends of Windows, a final newline, no final newline, "
	jsonForms   = textForms + "indented, indented by tabs, "
	bytesAsText = "hexadecimal, hexadecimal, capital, Base64, Base64 in lines, "
)

// Every file that a command reads gives the same result however it was saved, or the message names the cause.
func TestInputFilesAreReadInAnyEncoding(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	must := func(args ...string) string {
		t.Helper()
		code, out, errs := runClaviger(t, nil, args...)
		if code != 0 {
			t.Fatalf("%q: exit code %d, %s", args, code, errs)
		}
		return out
	}
	must("sim", "init", at("t"))
	must("sim", "quote", "--sim", at("t/world.json"), "--machine", "m", "--image", "i", "--out", at("quote"), "--root-out", at("root"))
	world, err := sim.OpenWorld(at("t/world.json"))
	if err != nil {
		t.Fatal(err)
	}
	quote, err := os.ReadFile(at("quote"))
	if err != nil {
		t.Fatal(err)
	}
	c, err := world.Collateral(t.Context(), quote)
	if err != nil {
		t.Fatal(err)
	}
	bundle, err := c.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	files := map[string][]byte{
		"quote": quote, "bundle": bundle, "tcb": c.TCBInfo, "qe": c.QEIdentity, "pck": c.PCKCRL, "rootcrl": c.RootCRL, "chain": c.TCBSigningChain,
		"pckpem": pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: c.PCKCRL}),
	}
	for name, raw := range files {
		if err := os.WriteFile(at(name), raw, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	root := []string{"--root", at("root")}
	bundled := append([]string{"quote", "verify", "--quote", at("quote"), "--bundle", at("bundle")}, root...)
	parts := append([]string{"quote", "verify", "--quote", at("quote"), "--tcb-info", at("tcb"), "--qe-identity", at("qe"), "--pck-crl", at("pck"), "--root-crl", at("rootcrl"), "--tcb-chain", at("chain")}, root...)
	for _, f := range []struct {
		name   string
		reader []string
		takes  string // forms that give the same result; the others are refused, or harmless to this file
	}{
		{"quote", bundled, bytesAsText + "a final newline, no final newline, "},
		{"bundle", bundled, jsonForms},
		{"tcb", parts, textForms},
		{"qe", parts, textForms},
		{"pck", parts, bytesAsText + "a final newline, no final newline, "},
		{"rootcrl", parts, bytesAsText},
		{"chain", parts, textForms + "text around, "},
		{"root", parts, textForms + "text around, "},
	} {
		original, err := os.ReadFile(at(f.name))
		if err != nil {
			t.Fatal(err)
		}
		want := must(f.reader...)
		for how, save := range savers {
			raw := save(original)
			if err := os.WriteFile(at(f.name), raw, 0o600); err != nil {
				t.Fatal(err)
			}
			code, out, errs := runClaviger(t, nil, f.reader...)
			switch {
			case bytes.Equal(raw, original) || strings.Contains(f.takes, how+", "):
				if code != 0 || out != want {
					t.Errorf("%s, %s: exit code %d, want 0 and the same output: %s", f.name, how, code, errs)
				}
			case code == 0 && out != want:
				t.Errorf("%s, %s: read as something else:\n%s", f.name, how, out)
			case how == "UTF-16 without mark" && strings.Contains(f.takes, textForms) && !strings.Contains(errs, "byte-order mark"):
				t.Errorf("%s, %s: exit code %d, and the cause is not named: %s", f.name, how, code, errs)
			case strings.HasPrefix(how, "indented") && !strings.Contains(errs, "white space"): // a signature covers it
				t.Errorf("%s, %s: exit code %d, and the cause is not named: %s", f.name, how, code, errs)
			}
		}
		if err := os.WriteFile(at(f.name), original, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// The key files of operators and project owners are read in every text encoding, and never as a different key.
func TestKeyFilesAreReadInAnyEncoding(t *testing.T) {
	t.Parallel()
	name := filepath.Join(t.TempDir(), "key")
	public, err := files.WriteOperator(name)
	if err != nil {
		t.Fatal(err)
	}
	original, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	for how, save := range savers {
		if err := os.WriteFile(name, save(original), 0o600); err != nil {
			t.Fatal(err)
		}
		for what, read := range map[string]func(*cli.Streams, string) (ed25519.PrivateKey, error){"operator": files.ReadOperator, "owner": fn.ReadOwner} {
			key, err := read(&cli.Streams{}, name)
			if takes := how == "as it is" || strings.Contains(textForms, how+", "); takes && err != nil {
				t.Errorf("read the %s key (%s): %v", what, how, err)
			} else if err == nil && hex.EncodeToString(key.Public().(ed25519.PublicKey)) != public {
				t.Errorf("read the %s key (%s): got a different key", what, how)
			}
		}
	}
}
