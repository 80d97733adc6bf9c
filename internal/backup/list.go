package backup

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/claviger/claviger/internal/strictjson"
)

// entryDepth bounds the nesting of an entry, as package statefile bounds that of the whole list.
const entryDepth = 30

func unreadableList(why error) error {
	return fmt.Errorf("%w: its manifest cannot be read: %w", ErrDamaged, why)
}

// splitList reads a manifest, and gives each entry of "stores" and "files" to use. It returns the manifest with these two lists empty.
func splitList(r io.Reader, use func(list string, entry []byte) error) (head []byte, err error) {
	in := json.NewDecoder(bufio.NewReaderSize(r, 64<<10))
	if t, err := in.Token(); t != json.Delim('{') {
		return nil, unreadableList(errors.Join(strictjson.ErrForm, err))
	}
	head = []byte("{")
	var value json.RawMessage
	for in.More() {
		key, err := in.Token()
		if err != nil {
			return nil, unreadableList(err)
		}
		if len(head) > 1 {
			head = append(head, ',')
		}
		quoted, _ := json.Marshal(key) // a string
		head = append(append(head, quoted...), ':')
		if key != "stores" && key != "files" {
			if err := in.Decode(&value); err != nil {
				return nil, unreadableList(err)
			}
			head = append(head, value...)
			continue
		}
		switch t, err := in.Token(); {
		case err == nil && t == nil:
			head = append(head, "null"...)
			continue
		case t != json.Delim('['):
			return nil, unreadableList(errors.Join(strictjson.ErrForm, err))
		}
		for in.More() {
			if err := in.Decode(&value); err != nil {
				return nil, unreadableList(err)
			}
			if err := use(key.(string), value); err != nil {
				return nil, err
			}
		}
		if _, err := in.Token(); err != nil {
			return nil, unreadableList(err)
		}
		head = append(head, "[]"...)
	}
	if _, err := in.Token(); err != nil {
		return nil, unreadableList(err)
	}
	if _, err := in.Token(); err != io.EOF { // the checksum is compared here
		return nil, unreadableList(errors.Join(strictjson.ErrForm, err))
	}
	return append(head, '}'), nil
}

// openList returns the text of the manifest.
func (b *Backup) openList() (io.Reader, error) {
	r, err := b.members[keyOf(manifestName)].open(b.file)
	if err != nil {
		return nil, unreadableList(err)
	}
	return r, nil
}

// eachEntry reads the manifest's stores and files from the backup, one at a time. It checks each of them every time, because the file may change.
func (b *Backup) eachEntry(store func(*Store) error, file func(*File) error) (*entryCheck, error) {
	r, err := b.openList()
	if err != nil {
		return nil, err
	}
	check := newEntryCheck(b.Manifest)
	_, err = splitList(r, func(list string, entry []byte) error {
		if list == "files" {
			return useEntry(entry, check.file, file)
		}
		return useEntry(entry, check.store, store)
	})
	return check, err
}

func useEntry[T any](raw []byte, check, use func(*T) error) error {
	var entry T
	if err := strictjson.DecodeOpen(raw, entryDepth, &entry); err != nil {
		return unreadableList(err)
	}
	if err := check(&entry); err != nil || use == nil {
		return err
	}
	return use(&entry)
}

// Load puts the stores and files into the Manifest. Verify needs them, because Ed25519 signs the whole list.
func (b *Backup) Load() error {
	stores, files := b.Stores[:0:0], []File(nil) // the signature tells an empty list from none
	if b.stores > 0 {
		stores = make([]Store, 0, b.stores)
	}
	_, err := b.eachEntry(func(s *Store) error { stores = append(stores, *s); return nil }, func(f *File) error { files = append(files, *f); return nil })
	b.Stores, b.Files = stores, files
	return err
}

// Size is Manifest.Size, also without Load.
func (b *Backup) Size() (stores int, bytes int64) {
	if b.Database != nil {
		return b.Manifest.Size()
	}
	return b.stores, b.bytes
}

// Encode writes the manifest as the backup has it, also without Load.
func (b *Backup) Encode(w io.Writer) error {
	r, err := b.openList()
	if err == nil {
		_, err = io.Copy(w, r)
	}
	return err
}
