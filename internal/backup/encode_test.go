package backup

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"testing"

	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/kds/api"
)

func withStores(n int) Manifest {
	m := Manifest{Cluster: api.ID{1}, Constraint: "<S>"}
	for i := range n {
		name := fmt.Sprintf("project-%064x", i)
		m.Stores = append(m.Stores, Store{Name: name, Register: "functions/store/" + name[8:], Version: 1, State: api.ID{2}, Bytes: 1, SHA256: api.ID{3}})
	}
	return m
}

// Earlier releases sign and verify what json.Marshal returns.
func TestSignedFormIsThatOfMarshal(t *testing.T) {
	t.Parallel()
	full := withStores(3)
	full.Version, full.App, full.Database, full.Keys, full.Signature = 3, "shop", &Database{Stores: 3}, &KeyVersions{1, 2}, []byte{1}
	full.AppKeys = &AppKeys{1, []byte{2}}
	full.Files, full.Left = []File{{"runtime", []byte("x")}, {}}, []Left{{"a", `"stores":null} <&>`}}
	for _, m := range []Manifest{{}, {Stores: []Store{}}, withStores(1), full} {
		var whole bytes.Buffer
		err := m.encode(&whole, "")
		if want, _ := json.Marshal(&m); err != nil || !bytes.Equal(whole.Bytes(), want) {
			t.Errorf("got %s, want %s: %v", &whole, want, err)
		}
		got, err := m.signedMessage()
		m.Signature, m.AppKeys = nil, nil
		if raw, _ := json.Marshal(&m); err != nil || !bytes.Equal(got, framing.Fields("claviger/backup/v1", raw)) {
			t.Errorf("the message is %q: %v", got, err)
		}
	}
}

// Writing or reading a large manifest allocates at most six times its size. The test is not parallel, because it counts the allocations
// of the process.
func TestMemoryForALargeList(t *testing.T) {
	if info, ok := debug.ReadBuildInfo(); ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		t.Skip("the race detector needs memory of its own")
	}
	m, name := withStores(4096), filepath.Join(t.TempDir(), "large.backup")
	raw, _ := json.Marshal(&m)
	f, err := os.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	allocates := func(what string, most float64, work func() error) {
		var before, after runtime.MemStats
		runtime.GC()
		runtime.GC() // empties the pools of encoding/json
		runtime.ReadMemStats(&before)
		err := work()
		runtime.ReadMemStats(&after)
		times := float64(after.TotalAlloc-before.TotalAlloc) / float64(len(raw))
		t.Logf("%s allocates %.1f times the list", what, times)
		if err != nil || times > most {
			t.Errorf("%s: want at most %.0f times: %v", what, most, err)
		}
	}
	allocates("writing", 6, func() error { return NewWriter(f, m).Close(ed25519.NewKeyFromSeed(make([]byte, 32)), 1) })
	allocates("reading", 6, func() error { _, err := ReadManifest(name); return err })
}

// AppKeys is signed, so the host cannot claim newer key versions than the data has. A manifest without the field stays valid,
// and claims nothing.
func TestAppKeysAreSigned(t *testing.T) {
	t.Parallel()
	key := ed25519.NewKeyFromSeed(make([]byte, 32))
	signed := func(stores int, oldest uint64) Manifest {
		m := withStores(stores)
		m.Keys, m.AppKeys = &KeyVersions{2, 2}, &AppKeys{Oldest: oldest}
		if err := m.Sign(key); err != nil {
			t.Fatal(err)
		}
		return m
	}
	m := signed(1, 1)
	for name, c := range map[string]struct {
		keys *AppKeys
		want error
	}{
		"as it was signed":      {m.AppKeys, nil},
		"as an earlier release": {nil, nil},
		"another version":       {&AppKeys{2, m.AppKeys.Signature}, ErrSignature},
		"of another backup":     {signed(2, 2).AppKeys, ErrSignature},
	} {
		m.AppKeys = c.keys
		if err := m.Verify(key.Public().(ed25519.PublicKey)); err != c.want {
			t.Errorf("%s: Verify = %v, want %v", name, err, c.want)
		}
	}
}
