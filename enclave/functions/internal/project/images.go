package project

import (
	"context"
	"crypto/cipher"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/keyring"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/lifecycle/stores"
)

// imageCache keeps the evaluated program of one project, because an interpreter needs seconds for a large bundle. The image is in a file, and
// with a Table also there, for other hosts. It is sealed and bound to project and code. Without it, the code is evaluated again.
//
// The engine believes an image, so its key comes from the newest version of the store's key. The store gets its keys through the imageCache, and
// so the cluster is asked once for both.
type imageCache struct {
	stores.Keys
	project *Project
	files   *catalog.QuotaFiles
	size    int64 // of the file

	cipher atomic.Pointer[imageCipher] // the last one that was derived
}

type imageCipher struct {
	version uint64
	cipher.AEAD
}

// Key implements persist.KeyVersions.
func (c *imageCache) Key(ctx context.Context, version uint64) (secret.Key, error) {
	key, err := c.Keys.Key(ctx, version)
	if _, newest := c.Known(); err != nil || version != newest {
		return key, err
	}
	aead, err := keyring.Derive(key, "claviger/functions/image/v1", keyring.NewGCM)
	if err == nil {
		c.cipher.Store(&imageCipher{version, aead})
	}
	return key, err
}

func (c *imageCache) aead() (cipher.AEAD, error) {
	for {
		_, newest := c.Known()
		if have := c.cipher.Load(); have != nil && have.version == newest {
			return have.AEAD, nil
		}
		ctx, cancel := context.WithTimeout(context.Background(), catalog.ImageTime)
		key, err := c.Key(ctx, newest)
		cancel()
		if key.Destroy(); err != nil {
			return nil, err
		}
	}
}

// purpose is what an image is bound to. An image in the Table is also bound to its id.
func (c *imageCache) purpose(b engine.Bundle, id []byte) []byte {
	code := wire.HashCode(b.Code)
	return slices.Concat(c.project.id[:], code[:], id)
}

// open returns nil for an image that does not open.
func (c *imageCache) open(sealed, purpose []byte) []byte {
	aead, err := c.aead()
	if err != nil {
		return nil
	}
	image, _ := aead.Open(sealed[:0], nil, sealed, purpose)
	return image
}

// load starts the code from an image, or evaluates it.
func (c *imageCache) load(ctx context.Context, b engine.Bundle) (Program, func(), error) {
	pl := c.project.pool
	if runner, ok := pl.Runner.(ImageRunner); ok {
		program, free, err := pl.Load(ctx, func() (Program, error) { return c.loadImage(ctx, runner, b) })
		if !errors.Is(err, engine.ErrImage) {
			return program, free, err
		}
	}
	start := time.Now()
	program, free, err := pl.evaluate(ctx, b, 0)
	if err == nil {
		c.keep(program, b, time.Since(start))
	}
	return program, free, err
}

func (c *imageCache) loadImage(ctx context.Context, runner ImageRunner, b engine.Bundle) (Program, error) {
	if image := c.readFile(b); image != nil {
		if program, err := runner.LoadImage(b, image); !errors.Is(err, engine.ErrImage) {
			return program, err
		}
	}
	shared := c.project.site.Images()
	if shared == nil {
		return nil, engine.ErrImage
	}
	id, err := runner.ImageID(b)
	if err != nil {
		return nil, engine.ErrImage
	}
	key := catalog.ImageKeyOf(c.project.id, id)
	image := c.open(shared.Get(ctx, key), c.purpose(b, id[:]))
	if image == nil {
		return nil, engine.ErrImage
	}
	c.project.pool.Worker.Go(func(ctx context.Context) { shared.Used(ctx, key) })
	c.note("kept", c.writeFile(b, image)) // first, because LoadImage keeps the bytes
	return runner.LoadImage(b, image)
}

// keep keeps the image of a program whose evaluation took long.
func (c *imageCache) keep(program Program, b engine.Bundle, took time.Duration) {
	from, ok := program.(imageProgram)
	if !ok || took < c.project.pool.WorthKeeping {
		return
	}
	image, err := from.Image()
	if errors.Is(err, engine.ErrImage) { // a module has none
		return
	}
	if err == nil {
		err = c.writeFile(b, image)
		c.share(b, image)
	}
	c.note("kept", err)
}

// share leaves an image in the Table, in the background.
func (c *imageCache) share(b engine.Bundle, image []byte) {
	pl, shared := c.project.pool, c.project.site.Images()
	runner, ok := pl.Runner.(ImageRunner)
	if !ok || shared == nil {
		return
	}
	id, err := runner.ImageID(b)
	aead, aerr := c.aead()
	if err != nil || aerr != nil {
		return
	}
	size := int64(len(image) + aead.Overhead())
	if size > catalog.MaxImage || !pl.Budget.Reserve(size) {
		return
	}
	sealed := aead.Seal(nil, nil, image, c.purpose(b, id[:]))
	pl.Worker.Go(func(ctx context.Context) {
		defer pl.Budget.Release(size)
		c.note("shared", shared.Put(ctx, catalog.ImageKeyOf(c.project.id, id), sealed))
	})
}

func (c *imageCache) note(what string, err error) {
	if err != nil {
		c.project.pool.log.Info("an evaluated program could not be "+what, "project", c.project.id.String(), "error", err)
	}
}

func (c *imageCache) readFile(b engine.Bundle) []byte {
	f, err := c.files.Open(catalog.ImageFile(c.project.id))
	if err != nil {
		return nil
	}
	defer f.Close()
	c.files.Release(c.size) // Open has counted the file again
	if c.size, err = f.Size(); err != nil || c.size > catalog.MaxImage {
		return nil
	}
	sealed := make([]byte, c.size)
	if _, err := f.ReadAt(sealed, 0); err != nil {
		return nil
	}
	return c.open(sealed, c.purpose(b, nil))
}

// writeFile needs no sync. A file that a crash has cut short does not open.
func (c *imageCache) writeFile(b engine.Bundle, image []byte) error {
	aead, err := c.aead()
	if err != nil {
		return err
	}
	sealed := aead.Seal(nil, nil, image, c.purpose(b, nil))
	c.files.Release(c.size)
	c.size = 0
	f, err := c.files.Create(catalog.ImageFile(c.project.id))
	if err != nil {
		return err
	}
	if _, err = f.WriteAt(sealed, 0); err == nil {
		c.size = int64(len(sealed))
	} else {
		err = errors.Join(err, f.Truncate(0)) // half an image would only take room
	}
	return errors.Join(err, f.Close())
}

// remove removes the project's images everywhere.
func (c *imageCache) remove(ctx context.Context) error {
	c.files.Release(c.size)
	c.size = 0
	return errors.Join(catalog.RemoveFile(c.files.Files, catalog.ImageFile(c.project.id)), c.project.site.Images().Forget(ctx, c.project.id))
}
