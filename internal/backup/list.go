package backup

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/claviger/claviger/internal/strictjson"
)

// maxEntryDepth bounds the JSON nesting of one entry of the manifest, as package statefile does for a whole manifest.
const maxEntryDepth = 30

func unreadableManifestError(why error) error {
	return fmt.Errorf("%w: its manifest cannot be read: %w", ErrDamaged, why)
}

// streamManifest reads a manifest's JSON without holding its long lists in memory. It calls visit for each entry of the
// lists "stores" and "files", and returns the JSON of the manifest with those two lists emptied.
func streamManifest(r io.Reader, visit func(list string, entry []byte) error) (header []byte, err error) {
	in := json.NewDecoder(bufio.NewReaderSize(r, 64<<10))
	if t, err := in.Token(); t != json.Delim('{') {
		return nil, unreadableManifestError(errors.Join(strictjson.ErrForm, err))
	}
	header = []byte("{")
	for in.More() {
		key, err := in.Token()
		if err != nil {
			return nil, unreadableManifestError(err)
		}
		var value json.RawMessage
		if key == "stores" || key == "files" {
			value, err = streamList(in, key.(string), visit)
			if err != nil {
				return nil, err
			}
		} else if err := in.Decode(&value); err != nil {
			return nil, unreadableManifestError(err)
		}

		if len(header) > 1 { // not the first field
			header = append(header, ',')
		}
		quotedKey, _ := json.Marshal(key) // a string always encodes
		header = append(header, quotedKey...)
		header = append(header, ':')
		header = append(header, value...)
	}
	if _, err := in.Token(); err != nil { // the closing brace
		return nil, unreadableManifestError(err)
	}
	// Reading to the end also makes the ZIP member's reader verify its checksum.
	if _, err := in.Token(); err != io.EOF {
		return nil, unreadableManifestError(errors.Join(strictjson.ErrForm, err))
	}
	return append(header, '}'), nil
}

// streamList reads a JSON array or null, and calls visit for each entry. It returns the JSON that replaces the list in the
// manifest's header: an empty array, or null.
func streamList(in *json.Decoder, list string, visit func(list string, entry []byte) error) (json.RawMessage, error) {
	t, err := in.Token()
	if err == nil && t == nil {
		return json.RawMessage("null"), nil
	}
	if t != json.Delim('[') {
		return nil, unreadableManifestError(errors.Join(strictjson.ErrForm, err))
	}
	var entry json.RawMessage
	for in.More() {
		if err := in.Decode(&entry); err != nil {
			return nil, unreadableManifestError(err)
		}
		if err := visit(list, entry); err != nil {
			return nil, err
		}
	}
	if _, err := in.Token(); err != nil { // the closing bracket
		return nil, unreadableManifestError(err)
	}
	return json.RawMessage("[]"), nil
}

// openManifest returns a reader for the manifest's JSON.
func (b *Backup) openManifest() (io.Reader, error) {
	r, err := b.members[keyOf(manifestName)].open(b.file)
	if err != nil {
		return nil, unreadableManifestError(err)
	}
	return r, nil
}

// eachEntry reads the manifest's stores and files from the backup one at a time, and passes them to the callbacks,
// which may be nil. Every call validates the entries again, because the file may have changed since the last one.
func (b *Backup) eachEntry(visitStore func(*Store) error, visitFile func(*File) error) (*entryCheck, error) {
	r, err := b.openManifest()
	if err != nil {
		return nil, err
	}
	check := newEntryCheck(b.Manifest)
	_, err = streamManifest(r, func(list string, entry []byte) error {
		if list == "files" {
			return checkAndVisitEntry(entry, check.checkFile, visitFile)
		}
		return checkAndVisitEntry(entry, check.checkStore, visitStore)
	})
	return check, err
}

// checkAndVisitEntry decodes and checks one entry. It then calls visit, which may be nil, with the entry.
func checkAndVisitEntry[T any](raw []byte, check, visit func(*T) error) error {
	var entry T
	if err := strictjson.DecodeOpen(raw, maxEntryDepth, &entry); err != nil {
		return unreadableManifestError(err)
	}
	if err := check(&entry); err != nil || visit == nil {
		return err
	}
	return visit(&entry)
}

// Load reads the lists of stores and files into the Manifest. Verify needs them, because the Ed25519 signature covers
// the whole manifest. On error, the Manifest is unchanged.
func (b *Backup) Load() error {
	stores := b.Stores[:0:0] // stays nil if it was nil, because the signature distinguishes null from an empty list
	if b.stores > 0 {
		stores = make([]Store, 0, b.stores)
	}
	var files []File
	addStore := func(s *Store) error {
		stores = append(stores, *s)
		return nil
	}
	addFile := func(f *File) error {
		files = append(files, *f)
		return nil
	}
	if _, err := b.eachEntry(addStore, addFile); err != nil {
		return err
	}
	b.Stores = stores
	b.Files = files
	return nil
}

// Size is like Manifest.Size, but does not require Load.
func (b *Backup) Size() (stores int, bytes int64) {
	if b.Database != nil {
		return b.Manifest.Size()
	}
	return b.stores, b.bytes
}

// Encode writes the manifest exactly as it is stored in the backup. It does not require Load.
func (b *Backup) Encode(w io.Writer) error {
	r, err := b.openManifest()
	if err != nil {
		return err
	}
	_, err = io.Copy(w, r)
	return err
}
