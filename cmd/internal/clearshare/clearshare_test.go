package clearshare

import (
	"bytes"
	"encoding/hex"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds"
)

// A share can be read back from its file, and no parse error reveals the file's content.
func TestShareFiles(t *testing.T) {
	t.Parallel()
	_, shares, err := kds.NewRecoveryKey(2, 3)
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(t.TempDir(), "shares")
	if err := Write(dir, slog.New(slog.DiscardHandler))(shares); err != nil {
		t.Fatal(err)
	}
	for _, s := range shares {
		raw, err := os.ReadFile(filepath.Join(dir, "share-"+string(rune('0'+s.Index))+".hex"))
		if err != nil {
			t.Fatal(err)
		}
		back, err := Parse(raw)
		if err != nil || back.Index != s.Index || back.Threshold != 2 || back.Key != s.Key {
			t.Errorf("share %d does not come back unchanged from its file; error: %v", s.Index, err)
		}
		if back, err := Parse(slices.Concat(raw[:8], []byte(" "), raw[8:63], []byte("\r\n\t"), raw[63:])); err != nil || back.Index != s.Index {
			t.Errorf("share %d in lines and groups: %v", s.Index, err)
		}
		for _, bad := range [][]byte{nil, raw[:len(raw)-3], append([]byte("zz"), raw...), []byte(hex.EncodeToString(raw)), bytes.Repeat([]byte{'a'}, MaxFile+2)} {
			_, err := Parse(bad)
			if err == nil {
				t.Fatalf("Parse accepted a damaged file of %d bytes", len(bad))
			}
			if len(bad) > 8 && strings.Contains(err.Error(), string(bad[:8])) {
				t.Errorf("the error for a file of %d bytes repeats its content: %v", len(bad), err)
			}
		}
	}
}

// Parse never panics, and its errors never quote the file, which may contain most of a secret.
func FuzzShareFile(f *testing.F) {
	_, shares, err := kds.NewRecoveryKey(2, 3)
	if err != nil {
		f.Fatal(err)
	}
	raw, err := shares[0].Reveal()
	if err != nil {
		f.Fatal(err)
	}
	good := append(hex.AppendEncode([]byte(" "), raw), '\n')
	f.Add(good)
	f.Add(good[:len(good)-3])
	f.Add(bytes.Repeat([]byte("ab"), MaxFile))
	f.Fuzz(func(t *testing.T, text []byte) {
		share, err := Parse(text)
		if err == nil {
			again, err := share.Reveal()
			if err != nil || !bytes.EqualFold(bytes.Join(bytes.Fields(text), nil), hex.AppendEncode(nil, again)) {
				t.Fatalf("a share has two encodings, %v", err)
			}
			return
		}
		if word := bytes.TrimSpace(text); len(word) > 16 && strings.Contains(err.Error(), string(word)) {
			t.Fatal("the error repeats the file")
		}
	})
}

// A repeated bootstrap keeps the shares of earlier ones, because they may belong to a running cluster.
func TestSharesOfAnEarlierBootstrapAreKept(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "shares")
	var before [][]byte
	for n := range 3 {
		_, shares, err := kds.NewRecoveryKey(2, 3)
		if err != nil {
			t.Fatal(err)
		}
		if err := Write(dir, slog.New(slog.DiscardHandler))(shares); err != nil {
			t.Fatalf("write the shares of bootstrap %d: %v", n+1, err)
		}
		raw, err := os.ReadFile(filepath.Join(dir, "share-1.hex"))
		if err != nil {
			t.Fatal(err)
		}
		before = append(before, raw)
	}
	for i, name := range []string{"shares.1", "shares.2", "shares"} {
		raw, err := os.ReadFile(filepath.Join(filepath.Dir(dir), name, "share-1.hex"))
		if err != nil || !bytes.Equal(raw, before[i]) {
			t.Errorf("%s lacks the share of its bootstrap; error: %v", name, err)
		}
	}
}
