package persist

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"github.com/claviger/claviger/internal/threads"
)

// Remover is a file layer that can remove files. The result of Dir implements it.
type Remover interface {
	// Remove removes a file. If there is none, the error matches fs.ErrNotExist.
	Remove(name string) error
}

// ErrNoRemover means that the file layer does not implement Remover.
var ErrNoRemover = errors.New("persist: this file layer cannot remove files")

// Remove deletes the files of a store. It returns ErrLocked if the store is open, and nil if it does not exist. After a
// crash, the store either opens as before or can be removed again. The empty lock file is kept, because another process
// may be waiting for it.
//
// A store with a rollback register cannot be created again under the same name.
func Remove(files Files, name string) error {
	r, ok := files.(Remover)
	if !ok {
		return ErrNoRemover
	}
	if err := checkName(name); err != nil {
		return err
	}
	_, found, err := Size(files, name)
	if err != nil {
		return err
	}
	unfinished, err := openOrNil(files, name+tempSuffix)
	if unfinished != nil {
		found = true
		err = unfinished.Close()
	}
	if err != nil || !found {
		return err
	}
	unlock, err := files.Lock(name + ".lock")
	if err != nil {
		return fmt.Errorf("persist: locking %q: %w", name, err)
	}
	return errors.Join(removeFiles(files, r, name), unlock())
}

// removeFiles removes a store's temporary file, and then its two data files. It removes the smaller data file first, because
// after a crash an empty file without the other would look like a damaged store.
func removeFiles(files Files, r Remover, name string) error {
	if err := r.Remove(name + tempSuffix); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	type file struct {
		name string
		size int64
	}
	var list []file
	for i := range 2 {
		o := Options{Name: name}
		f, err := openOrNil(files, o.fileName(i))
		if err != nil {
			return err
		}
		if f == nil {
			continue
		}
		size, err := f.Size()
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
		list = append(list, file{o.fileName(i), size})
	}
	slices.SortStableFunc(list, func(a, b file) int { return cmp.Compare(a.size, b.size) })
	for _, f := range list {
		if err := r.Remove(f.name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := files.Sync(); err != nil {
			return err
		}
	}
	return nil
}

// Remove implements Remover.
func (d dirFiles) Remove(name string) error {
	return threads.HoldFor(func() error { return os.Remove(d.path(name)) })
}
