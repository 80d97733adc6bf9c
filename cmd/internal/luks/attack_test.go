//go:build linux

package luks

import (
	"crypto/pbkdf2"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"math"
	"os"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// forgeMetadata changes the metadata of a volume as the owner of its disk can: both copies, with new checksums.
func forgeMetadata(t *testing.T, disk string, edit func(text string) string) {
	t.Helper()
	f, err := os.OpenFile(disk, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for _, at := range []int64{0, metadataSize} {
		const text, sum = 4096, 448
		raw := make([]byte, metadataSize)
		if _, err := f.ReadAt(raw, at); err != nil {
			t.Fatal(err)
		}
		before := strings.TrimRight(string(raw[text:]), "\x00")
		after := edit(before)
		if after == before {
			t.Fatal("the edit changes nothing")
		}
		clear(raw[text:])
		copy(raw[text:], after)
		clear(raw[sum : sum+64])
		hash := sha256.Sum256(raw)
		copy(raw[sum:], hash[:])
		if _, err := f.WriteAt(raw, at); err != nil {
			t.Fatal(err)
		}
	}
}

// editAsJSON edits the metadata as JSON.
func editAsJSON(t *testing.T, edit func(m map[string]any)) func(string) string {
	return func(text string) string {
		var m map[string]any
		if err := json.Unmarshal([]byte(text), &m); err != nil {
			t.Fatal(err)
		}
		edit(m)
		raw, err := json.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		return string(raw)
	}
}

func objectAt(m any, path ...string) map[string]any {
	for _, name := range path {
		m = m.(map[string]any)[name]
	}
	return m.(map[string]any)
}

// mergeZeroStripes returns the volume key that an unencrypted key slot of zeros yields, after the anti-forensic merge of its stripes.
func mergeZeroStripes(size int) []byte {
	d := make([]byte, size)
	for range 3999 {
		for i := 0; i < size; i += sha256.Size {
			hash := sha256.Sum256(append(binary.BigEndian.AppendUint32(nil, uint32(i/sha256.Size)), d[i:min(size, i+sha256.Size)]...))
			copy(d[i:min(size, i+sha256.Size)], hash[:])
		}
	}
	return d
}

// The host forges a header with a null cipher for the key slot and the data. Any key would open it, and the guest would write
// plaintext to the disk, so Check must refuse it.
func TestHeaderWithoutCipher(t *testing.T) {
	t.Parallel()
	disk, victim := newDiskFile(t), randomKey(t)
	formatVolume(t, disk, victim)
	f, err := os.OpenFile(disk, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt(make([]byte, 512<<10), 2*metadataSize); err != nil {
		t.Fatal(err)
	}
	f.Close()
	forgeMetadata(t, disk, editAsJSON(t, func(m map[string]any) {
		objectAt(m, "segments", "0")["encryption"] = "cipher_null-ecb"
		objectAt(m, "keyslots", "0", "area")["encryption"] = "cipher_null-ecb"
		d := objectAt(m, "digests", "0")
		salt, _ := base64.StdEncoding.DecodeString(d["salt"].(string))
		sum, err := pbkdf2.Key(sha256.New, string(mergeZeroStripes(cipherKeySize)), salt, int(d["iterations"].(float64)), 32)
		if err != nil {
			t.Fatal(err)
		}
		d["digest"] = base64.StdEncoding.EncodeToString(sum)
	}))
	h, err := Read(disk)
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close()
	// What cryptsetup says alone depends on its release, and on whether the kernel has a device mapper. Some open it with any key.
	t.Logf("cryptsetup alone, with the guest's key: %v", h.testKey(t.Context(), victim, "0"))
	t.Logf("cryptsetup alone, with any other key: %v", h.testKey(t.Context(), randomKey(t), "0"))
	if _, err := h.Check(t.Context()); !errors.Is(err, ErrHeader) {
		t.Errorf("check a header with a null cipher: %v, want ErrHeader", err)
	}
}

// Check refuses each change to the header that could weaken the volume.
func TestForgedHeaders(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	disk := newDiskFile(t)
	formatVolume(t, disk, randomKey(t))
	good, err := os.ReadFile(disk)
	if err != nil {
		t.Fatal(err)
	}
	set := func(value any, path ...string) func(string) string {
		return editAsJSON(t, func(m map[string]any) { objectAt(m, path[:len(path)-1]...)[path[len(path)-1]] = value })
	}
	for name, edit := range map[string]func(string) string{
		"no cipher for the data":      set("cipher_null-ecb", "segments", "0", "encryption"),
		"a weak one":                  set("aes-ecb", "segments", "0", "encryption"),
		"data elsewhere":              set("33554432", "segments", "0", "offset"),
		"no cipher for a slot":        set("cipher_null-ecb", "keyslots", "0", "area", "encryption"),
		"another hash for a slot":     set("sha1", "keyslots", "0", "kdf", "hash"),
		"a digest without work":       set(1, "digests", "0", "iterations"),
		"flags for the device mapper": set([]string{"allow-discards", "no-journal"}, "config", "flags"),
		"an encryption under way":     set(map[string]any{"mandatory": []string{"online-reencrypt-v2"}}, "config", "requirements"),
		"a part in plain": editAsJSON(t, func(m map[string]any) {
			objectAt(m, "segments", "0")["size"] = "1048576"
			objectAt(m, "segments")["1"] = map[string]any{"type": "linear", "offset": "17825792", "size": "dynamic"}
		}),
		"two spellings of one member": func(text string) string {
			segments, _ := json.Marshal(objectAt(jsonOf(t, text), "segments"))
			return strings.Replace(strings.Replace(text, "aes-xts-plain64\",\"sector", "cipher_null-ecb\",\"sector", 1), `"config":`, `"Segments":`+string(segments)+`,"config":`, 1)
		},
		"a slot that costs 4 GiB of memory": editAsJSON(t, func(m map[string]any) {
			objectAt(m, "keyslots", "0")["kdf"] = map[string]any{"type": "argon2id", "time": 4, "memory": 4 << 20, "cpus": 4, "salt": objectAt(m, "keyslots", "0", "kdf")["salt"]}
		}),
		"a slot that costs an hour":   set(math.MaxInt32, "keyslots", "0", "kdf", "iterations"),
		"a digest that costs an hour": set(math.MaxInt32, "digests", "0", "iterations"),
		"a name of two lines":         set("disk/data\nbound to POLICY:ours", "tokens", "0", "name"),
		"a constraint of two lines":   set("POLICY:ours\nopen at /dev/mapper/data", "tokens", "0", "constraint"),
		"no token":                    editAsJSON(t, func(m map[string]any) { m["tokens"] = map[string]any{} }),
	} {
		if err := os.WriteFile(disk, good, 0o600); err != nil {
			t.Fatal(err)
		}
		forgeMetadata(t, disk, edit)
		h, err := Read(disk)
		if err != nil {
			t.Fatal(err)
		}
		_, err = h.Check(t.Context())
		if err == nil {
			t.Errorf("%s: accepted", name)
		}
		t.Logf("%s: %v", name, err)
		h.Close()
	}
}

func jsonOf(t *testing.T, text string) (m map[string]any) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), &m); err != nil {
		t.Fatal(err)
	}
	return m
}

// The host changes the disk after the header was checked. Later operations must use the checked copy in memory.
func TestDiskChangesAfterTheCheck(t *testing.T) {
	t.Parallel()
	disk, k := newDiskFile(t), randomKey(t)
	formatVolume(t, disk, k)
	v := loadVolume(t, disk)
	if err := os.WriteFile(disk, make([]byte, 24<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := v.Test(t.Context(), v.Slots[0], k); err != nil {
		t.Errorf("the header was read from the disk again: %v", err)
	}
}

// A power cut can interrupt the first formatting after any write. The disk must then count as empty, unfinished or torn, so that it
// can be formatted again.
func TestTornFormat(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	whole := newDiskFile(t)
	h, err := Format(t.Context(), whole, bindingAt(1), randomKey(t), Layout{})
	if err != nil {
		t.Fatal(err)
	}
	h.Close()
	raw, err := os.ReadFile(whole)
	if err != nil {
		t.Fatal(err)
	}
	torn := 0
	for _, written := range []int64{0, 512, 4096, 8192, metadataSize, metadataSize + 4096, 2 * metadataSize, 2*metadataSize + 4096} {
		disk := newDiskFile(t)
		left := written
		for _, p := range writeOrder {
			n := min(left, p.to-p.from)
			patchDisk(t, disk, p.from, raw[p.from:][:n])
			left -= n
		}
		if Empty(t.Context(), disk) == nil {
			continue
		}
		h, err := Read(disk)
		if err != nil {
			t.Errorf("after %d bytes: %v", written, err)
			continue
		}
		if v, err := h.Check(t.Context()); err != nil && Torn(t.Context(), disk) {
			torn++
		} else if err != nil || !v.Slots[0].Unfinished {
			t.Errorf("after %d bytes the disk cannot be formatted: %v", written, err)
		}
		h.Close()
	}
	if torn == 0 {
		t.Error("no header was torn")
	}
	// A disk with content in its key slots or data area never counts as torn, whatever its header has.
	for _, at := range []int64{2 * metadataSize, HeaderSize - 1, HeaderSize, 24<<20 - 1} {
		disk := newDiskFile(t)
		patchDisk(t, disk, metadataSize, raw[metadataSize:][:512])
		patchDisk(t, disk, at, []byte{1})
		if Torn(t.Context(), disk) {
			t.Errorf("a disk with data at %d counts as new", at)
		}
	}
}

func patchDisk(t *testing.T, disk string, at int64, data []byte) {
	t.Helper()
	f, err := os.OpenFile(disk, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt(data, at); err != nil {
		t.Fatal(err)
	}
}
