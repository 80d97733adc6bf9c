package persist

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"reflect"
	"testing"

	"github.com/claviger/claviger/enclave/secret"
)

// oneFile is a file layer with a single small file.
type oneFile struct{ memoryFile }

var errSmall = errors.New("the disk is full")

func (f *oneFile) WriteAt(p []byte, at int64) (int, error) {
	if at+int64(len(p)) > 1<<22 {
		return 0, errSmall
	}
	return f.memoryFile.WriteAt(p, at)
}

func (f *oneFile) Truncate(size int64) error {
	if size > int64(len(f.data)) {
		return errSmall
	}
	return f.memoryFile.Truncate(size)
}

func (f *oneFile) Open(name string) (File, error) {
	if name != "store.a" || f.data == nil {
		return nil, fs.ErrNotExist
	}
	return f, nil
}

func (f *oneFile) Create(string) (File, error)       { f.data = []byte{}; return f, nil }
func (f *oneFile) Rename(string, string) error       { return nil }
func (f *oneFile) Lock(string) (func() error, error) { return func() error { return nil }, nil }
func (f *oneFile) storeOptions(k secret.Key) (opts Options) {
	return Options{Files: f, Name: "store", Key: k, NoFreshnessUnsafe: true}
}

// FuzzAuthenticHead encrypts arbitrary bytes with the real key, and stores them as the newest head. Only this package writes heads, but a head
// from a faulty or later release must not cause a panic or exhaust memory.
func FuzzAuthenticHead(f *testing.F) {
	key, err := secret.New(bytes.Repeat([]byte{7}, 32))
	if err != nil {
		f.Fatal(err)
	}
	ctx := context.Background()
	var disk oneFile
	m, err := Create(ctx, disk.storeOptions(key))
	if err != nil {
		f.Fatal(err)
	}
	for i := range 12 {
		err := m.Update(ctx, func(tx *Tx) error {
			return errors.Join(tx.Put([]byte{byte(i)}, make([]byte, 3000)), tx.Delete([]byte{byte(i - 3)}))
		})
		if err != nil {
			f.Fatal(err)
		}
		f.Add(m.current.encode())
	}
	huge := m.current.head
	huge.alloc.end, huge.alloc.used, huge.root.Pages = 1<<28, 1<<62, 65535
	f.Add(huge.encode())
	huge.alloc.end, huge.alloc.pagesSynced = 1<<63, true
	f.Add(huge.encode())
	huge.alloc.end = 0 // as in a table
	f.Add(huge.encode())
	store, seal, version := bytes.Clone(disk.data), m.files.seal, m.current.version+1
	f.Fuzz(func(t *testing.T, plain []byte) {
		h, again := head{version: version}, head{version: version}
		if h.decode(plain) != nil || len(plain) > 3000 {
			return
		}
		if err := again.decode(h.encode()); err != nil || !reflect.DeepEqual(h, again) {
			t.Fatalf("%+v is written as %+v (%v)", h, again, err)
		}
		raw, err := seal.sealRecord(headLabel, version, plain, pageSize)
		if err != nil {
			t.Fatal(err)
		}
		disk := &oneFile{memoryFile{bytes.Clone(store)}}
		copy(disk.data[(1+version%2)*pageSize:], raw)
		m, err := Open(ctx, disk.storeOptions(key))
		if err != nil {
			return
		}
		defer m.Close()
		_ = m.View(ctx, func(tx *Tx) error {
			for range tx.Scan(nil, nil) {
			}
			return nil
		})
		_ = m.Update(ctx, func(tx *Tx) error { return tx.Put([]byte("k"), make([]byte, 9000)) })
		_ = m.Check(ctx)
	})
}
