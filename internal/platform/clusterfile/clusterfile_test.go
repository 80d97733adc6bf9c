package clusterfile

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/statefile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/api/releasedtest"
)

func newSampleFile(t testing.TB) *File {
	t.Helper()
	m := api.Manifest{
		Version: api.ManifestVersion, Name: "test", Root: api.RootOfTrust{ID: [32]byte{1}, Simulated: true},
		NodePolicy: []string{"C:aa"}, Nonce: [32]byte{2},
		Operators: api.Operators{Threshold: 1, Keys: [][]byte{bytes.Repeat([]byte{3}, 32)}},
	}
	raw, err := m.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	f := &File{Manifest: raw, IdentityKey: bytes.Repeat([]byte{4}, 32), Endpoints: []string{"127.0.0.1:7201"}}
	if f.ClusterID, err = api.ClusterID(raw, f.IdentityKey); err != nil {
		t.Fatal(err)
	}
	return f
}

func TestCreateAndRead(t *testing.T) {
	t.Parallel()
	name := filepath.Join(t.TempDir(), "cluster.json")
	f := newSampleFile(t)
	if err := f.Create(name); err != nil {
		t.Fatal(err)
	}
	got, err := Read(name)
	if err != nil {
		t.Fatal(err)
	}
	if got.ClusterID != f.ClusterID || !bytes.Equal(got.Manifest, f.Manifest) || len(got.Endpoints) != 1 {
		t.Errorf("read back %+v", got)
	}
	if m, err := got.ManifestOf(); err != nil || m.Name != "test" {
		t.Errorf("manifest %v, %v", m, err)
	}
	if got, err := ReadPinned(name, f.ClusterID); err != nil || got.ClusterID != f.ClusterID {
		t.Errorf("the pinned cluster: %v, %v", got, err)
	}
	if got, err := ReadPinned(name, api.ID{1}); !errors.Is(err, ErrPinned) || got != nil {
		t.Errorf("another cluster than the pinned one: %v, %v; want only ErrPinned", got, err)
	}
	if _, err := ReadPinned(name+"x", api.ID{1}); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("no file: %v; want ErrNotExist", err)
	}
	if err := f.Create(name); !errors.Is(err, fs.ErrExist) {
		t.Errorf("a second genesis overwrote the pin: %v", err)
	}
	left, err := os.ReadDir(filepath.Dir(name))
	if err != nil || len(left) != 1 {
		t.Errorf("temporary files left behind: %v, %v", left, err)
	}
}

func TestParseRefuses(t *testing.T) {
	t.Parallel()
	good, err := json.Marshal(newSampleFile(t))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Parse(good); err != nil {
		t.Fatal(err)
	}
	change := func(mutate func(*File)) []byte {
		f := newSampleFile(t)
		mutate(f)
		raw, err := json.Marshal(f)
		if err != nil {
			t.Fatal(err)
		}
		return raw
	}
	for name, raw := range map[string][]byte{
		"empty":         {},
		"trailing":      append(bytes.Clone(good), '{', '}'),
		"another case":  bytes.Replace(good, []byte(`{"cluster_id"`), []byte(`{"Endpoints":["a:1"],"cluster_id"`), 1),
		"version zero":  bytes.Replace(good, []byte(`{"cluster_id"`), []byte(`{"version":0,"cluster_id"`), 1),
		"duplicate key": bytes.Replace(good, []byte(`{"cluster_id"`), []byte(`{"endpoints":["a:1"],"cluster_id"`), 1),
		"oversized":     make([]byte, MaxFile+1),
		"other id":      change(func(f *File) { f.ClusterID[0] ^= 1 }),
		"other key":     change(func(f *File) { f.IdentityKey[0] ^= 1 }),
		"short key":     change(func(f *File) { f.IdentityKey = f.IdentityKey[1:] }),
		"no manifest":   change(func(f *File) { f.Manifest = nil }),
		"no endpoints":  change(func(f *File) { f.Endpoints = nil }),
		"no port":       change(func(f *File) { f.Endpoints = []string{"localhost"} }),
		"many":          change(func(f *File) { f.Endpoints = make([]string, MaxEndpoints+1) }),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if f, err := Parse(raw); !errors.Is(err, ErrInvalid) || f != nil {
				t.Errorf("got %v, %v, want ErrInvalid", f, err)
			}
		})
	}
}

// Unknown fields from a later release are ignored, but a later format version is refused.
func TestLaterFiles(t *testing.T) {
	t.Parallel()
	good, err := json.Marshal(newSampleFile(t))
	if err != nil {
		t.Fatal(err)
	}
	add := func(members string) []byte { return slices.Concat([]byte(`{`+members+`,`), good[1:]) }
	if f, err := Parse(add(`"pages":["https://x"],"version":1,"more":{"deep":[{"x":1}]}`)); err != nil || f.ClusterID != newSampleFile(t).ClusterID {
		t.Errorf("members that may be missed: %v", err)
	}
	f, err := Parse(add(`"version":2`))
	if !errors.Is(err, statefile.ErrLater) || errors.Is(err, ErrInvalid) || f != nil || !strings.Contains(err.Error(), "update this program") {
		t.Errorf("a later version: %v; want ErrLater with advice to update", err)
	}
}

// Programs of the first release refuse a file with any member that is not among these.
func TestTheFirstReleaseReadsTheFile(t *testing.T) {
	t.Parallel()
	name := filepath.Join(t.TempDir(), "cluster.json")
	if err := newSampleFile(t).Create(name); err != nil {
		t.Fatal(err)
	}
	raw, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	var first struct {
		ClusterID   string   `json:"cluster_id"`
		Manifest    []byte   `json:"manifest"`
		IdentityKey []byte   `json:"identity_key"`
		Endpoints   []string `json:"endpoints"`
	}
	if err := releasedtest.Decode(raw, &first); err != nil || first.ClusterID != newSampleFile(t).ClusterID.String() || len(first.Endpoints) != 1 {
		t.Errorf("it reads %+v, %v", first, err)
	}
}

// A file that parses has the cluster id of its own manifest and key, and survives a round trip.
func FuzzParse(f *testing.F) {
	good, err := json.Marshal(newSampleFile(f))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(good)
	f.Add(good[:len(good)/2])
	f.Add(bytes.Replace(good, []byte(`:7201`), []byte(`:0`), 1))
	f.Add([]byte(`{"cluster_id":null}`))
	f.Fuzz(func(t *testing.T, raw []byte) {
		file, err := Parse(raw)
		if err != nil {
			if file != nil {
				t.Fatalf("Parse returned %v with the error %v, want no file", file, err)
			}
			if !errors.Is(err, ErrInvalid) && !errors.Is(err, statefile.ErrLater) {
				t.Fatalf("Parse: %v, want ErrInvalid or ErrLater", err)
			}
			return
		}
		if id, err := api.ClusterID(file.Manifest, file.IdentityKey); err != nil || id != file.ClusterID {
			t.Fatalf("it names %s and describes %s, %v", file.ClusterID, id, err)
		}
		again, err := json.Marshal(file)
		if err != nil {
			t.Fatal(err)
		}
		if second, err := Parse(again); err != nil || !reflect.DeepEqual(file, second) {
			t.Fatalf("read back %+v, %v", second, err)
		}
	})
}
