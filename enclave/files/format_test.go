package files

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"
	"time"
)

// FuzzRecords checks that each record that parses is encoded to the same bytes.
func FuzzRecords(f *testing.F) {
	f.Add(superblock{nextInode: 2, token: newToken()}.encode())
	f.Add(entry{inode: 7, dir: true}.encode())
	f.Add(attr{size: 5000, perm: 0o644, mtime: time.Unix(1_800_000_000, 5)}.encode())
	f.Add(attr{dir: true, perm: 0o755, truncating: true}.encode())
	f.Fuzz(func(t *testing.T, raw []byte) {
		if r, err := parseSuperblock(raw); err == nil && !bytes.Equal(r.encode(), raw) {
			t.Errorf("first record %x became %x", raw, r.encode())
		}
		if e, err := parseEntry(raw); err == nil && !bytes.Equal(e.encode(), raw) {
			t.Errorf("entry %x became %x", raw, e.encode())
		}
		if a, err := parseAttr(raw); err == nil && !bytes.Equal(a.encode(), raw) {
			t.Errorf("attributes %x became %x", raw, a.encode())
		}
	})
}

// TestFormat freezes the records of format 1.
func TestFormat(t *testing.T) {
	t.Parallel()
	s := &store{prefix: "p/"}
	for _, tc := range []struct{ got, want string }{
		{s.versionKey(), "p/v"},
		{s.key(keyInode, 258, ""), "p/i\x00\x00\x00\x00\x00\x00\x01\x02"},
		{s.key(keyEntry, 1, "name"), "p/e\x00\x00\x00\x00\x00\x00\x00\x01name"},
		{s.chunkKey(1, 259), "p/d\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x01\x03"},
		{s.key(keyOrphan, 1, ""), "p/o\x00\x00\x00\x00\x00\x00\x00\x01"},
		{string(superblock{nextInode: 5, token: token([]byte("0123456789abcdef"))}.encode()), "claviger/files\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x050123456789abcdef"},
		{string(entry{inode: 9}.encode()), "\x00\x00\x00\x00\x00\x00\x00\x09\x01"},
		{string(entry{inode: 9, dir: true}.encode()), "\x00\x00\x00\x00\x00\x00\x00\x09\x02"},
		{string(attr{size: 260, perm: 0o600, truncating: true, mtime: time.Unix(3, 4)}.encode()),
			"\x02\x01\x80\x00\x00\x00\x00\x00\x00\x01\x04\x00\x00\x00\x00\x00\x00\x00\x03\x00\x00\x00\x04"},
	} {
		if tc.got != tc.want {
			t.Errorf("%q, want %q", tc.got, tc.want)
		}
	}
}

// The parser rejects each attribute value that no version of the format writes.
func TestAttributesHaveBounds(t *testing.T) {
	t.Parallel()
	good := attr{size: MaxSize, perm: 0o777, mtime: time.Unix(3, 999_999_999)}.encode()
	if _, err := parseAttr(good); err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		at    int // the offset in the record at which the bytes are replaced
		bytes []byte
	}{
		"a flag": {0, []byte{0x80}}, "a mode that is no permission": {1, []byte{0x02, 0}}, "a negative size": {3, []byte{0x80}},
		"too large a size": {3, binary.BigEndian.AppendUint64(nil, MaxSize+1)}, "a whole second": {19, binary.BigEndian.AppendUint32(nil, 1e9)},
	} {
		raw := bytes.Clone(good)
		copy(raw[tc.at:], tc.bytes)
		if a, err := parseAttr(raw); !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: parseAttr = %+v, %v; want ErrCorrupt", name, a, err)
		}
	}
}
