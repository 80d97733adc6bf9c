//go:build linux

package luks

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

// newDiskFile creates a file of 24 MiB as a disk. Only Open needs the device mapper to use it.
func newDiskFile(t *testing.T) string {
	t.Helper()
	if _, err := exec.LookPath("cryptsetup"); err != nil {
		t.Skip("SKIPPED: cryptsetup is not installed, so no volume was made")
	}
	name := filepath.Join(t.TempDir(), "disk")
	f, err := os.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(f.Truncate(24<<20), f.Close()); err != nil {
		t.Fatal(err)
	}
	return name
}

func randomKey(t *testing.T) secret.Key {
	t.Helper()
	k, err := secret.Random(32)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func bindingAt(counter uint64) Binding {
	return Binding{ClusterID: api.ID{1}, Constraint: "POLICY:x", Name: "disk/data", Purpose: "raw/32", Version: api.Version{Generation: 1, Counter: counter}}
}

// loadVolume reads and checks the header that the disk has now.
func loadVolume(t *testing.T, device string) *Volume {
	t.Helper()
	h, err := Read(device)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { h.Close() })
	v, err := h.Check(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func formatVolume(t *testing.T, disk string, k secret.Key) *Volume {
	t.Helper()
	h, err := Format(t.Context(), disk, bindingAt(1), k, Layout{})
	if err != nil {
		t.Fatal(err)
	}
	h.Close()
	v := loadVolume(t, disk)
	if !v.Slots[0].Unfinished {
		t.Error("a new volume is not marked as one")
	}
	if err := v.Finish(t.Context()); err != nil {
		t.Fatal(err)
	}
	return loadVolume(t, disk)
}

func TestFormat(t *testing.T) {
	t.Parallel()
	disk, first, second := newDiskFile(t), randomKey(t), randomKey(t)
	if err := Empty(t.Context(), disk); err != nil {
		t.Fatal(err)
	}
	v := formatVolume(t, disk, first)
	if len(v.Slots) != 1 || v.Slots[0].Binding != bindingAt(1) {
		t.Fatalf("slots %+v; want one, bound to version 1", v.Slots)
	}
	if err := Empty(t.Context(), disk); !errors.Is(err, ErrNotEmpty) || !strings.Contains(err.Error(), "crypto_LUKS") {
		t.Errorf("a volume counts as empty: %v", err)
	}
	if err := v.Test(t.Context(), v.Slots[0], first); err != nil {
		t.Error(err)
	}
	if err := v.Test(t.Context(), v.Slots[0], second); err == nil {
		t.Error("another key opens the volume")
	}
}

// Releases up to 0.14.0 added a slot after a rotation, and then removed the first one. Both states must open.
func TestSlotsOfAnEarlierRekey(t *testing.T) {
	t.Parallel()
	disk, first, second := newDiskFile(t), randomKey(t), randomKey(t)
	h := formatVolume(t, disk, first).header
	header := cryptsetup{}.withFile(h.memory)
	add := append([]string{"luksAddKey", "--key-slot", "1", "--key-file", inheritedPath(1)}, fastKDFArgs...)
	err := header.withKey(first).withKey(second).run(t.Context(), append(add, inheritedPath(0), inheritedPath(2))...)
	if err := errors.Join(err, h.importToken(t.Context(), bindingAt(2), "1", ""), h.writeToDisk()); err != nil {
		t.Fatal(err)
	}
	v := loadVolume(t, disk)
	if len(v.Slots) != 2 || v.Test(t.Context(), v.Slots[0], second) != nil || v.Test(t.Context(), v.Slots[1], first) != nil {
		t.Fatalf("slots %+v; want version 2 first, and both keys working", v.Slots)
	}
	err = header.run(t.Context(), "luksKillSlot", inheritedPath(0), "0")
	if err := errors.Join(err, header.run(t.Context(), "token", "remove", "--token-id", "0", inheritedPath(0)), h.writeToDisk()); err != nil {
		t.Fatal(err)
	}
	v = loadVolume(t, disk)
	if len(v.Slots) != 1 || v.Slots[0].Version.Counter != 2 || v.Test(t.Context(), v.Slots[0], second) != nil {
		t.Errorf("slots %+v; want only version 2, which the new key opens", v.Slots)
	}
}

// Existing disks have this token, so its encoding must not change.
func TestStoredToken(t *testing.T) {
	t.Parallel()
	id := strings.Repeat("01", 32)
	text := `{"type":"claviger","keyslots":["0"],"format":1,"cluster_id":"` + id + `","constraint":"POLICY:x","name":"disk/data","purpose":"raw/32",` +
		`"version":{"generation":1,"counter":2,"generation_id":"` + id + `"}}`
	m := metadata{Keyslots: map[string]keyslot{"0": {Type: "luks2", KDF: kdf{Type: "pbkdf2", Iterations: minIterations}}}, Tokens: map[string]json.RawMessage{
		"0": json.RawMessage(text), "1": json.RawMessage(`{"type":"systemd-recovery","keyslots":["1"]}`), "2": json.RawMessage(strings.Replace(text, `["0"]`, `["3"]`, 1)),
	}}
	slots, err := m.boundSlots()
	if err != nil || len(slots) != 1 {
		t.Fatalf("boundSlots = %+v, %v; want one slot", slots, err)
	}
	raw, err := json.Marshal(token{Type: tokenType, Keyslots: []string{"0"}, Format: tokenFormat, Binding: slots[0].Binding})
	if err != nil || string(raw) != text {
		t.Errorf("written as %s (%v); want %s", raw, err, text)
	}
	m.Tokens["0"] = json.RawMessage(strings.Replace(text, `"format":1`, `"format":2,"more":true`, 1))
	if _, err := m.boundSlots(); !errors.Is(err, ErrLater) {
		t.Errorf("a later format: %v; want ErrLater", err)
	}
}
