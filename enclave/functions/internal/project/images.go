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
	"github.com/claviger/claviger/internal/workload/stores"
)

// imageCache caches the memory image of one project's evaluated program, because an interpreter needs seconds to
// evaluate a large bundle. The image is kept in a local file. If hosts share a database (the Table), it is also kept there
// for other hosts. It is encrypted and bound to the project and its code. If there is no usable image, the code is evaluated
// again.
//
// The engine trusts an image completely, so its key is derived from the newest version of the store's key. The store
// requests its keys through the imageCache, so that one request to the cluster serves both.
type imageCache struct {
	stores.Keys
	project *Project
	files   *catalog.QuotaFiles
	size    int64 // the size of the file, as it is counted against the disk quota

	cipher atomic.Pointer[imageCipher] // the most recently derived cipher
}

type imageCipher struct {
	version uint64
	cipher.AEAD
}

// Key implements persist.KeyVersions. When the newest version is requested, it also derives the cipher for images.
func (c *imageCache) Key(ctx context.Context, version uint64) (secret.Key, error) {
	key, err := c.Keys.Key(ctx, version)
	if _, newest := c.Known(); err != nil || version != newest {
		return key, err
	}
	aead, err := keyring.Derive(key, "claviger/functions/image/v1", keyring.NewGCM)
	if err != nil {
		return key, err
	}
	c.cipher.Store(&imageCipher{version, aead})
	return key, nil
}

// newestCipher returns the cipher for the newest key version, and requests that key if necessary.
func (c *imageCache) newestCipher() (cipher.AEAD, error) {
	for {
		_, newest := c.Known()
		if cached := c.cipher.Load(); cached != nil && cached.version == newest {
			return cached.AEAD, nil
		}
		ctx, cancel := context.WithTimeout(context.Background(), catalog.ImageTimeout)
		key, err := c.Key(ctx, newest)
		cancel()
		key.Destroy()
		if err != nil {
			return nil, err
		}
	}
}

// associatedData returns what the encryption binds an image to: the project and the code. An image in the Table is also
// bound to imageID. For the local file, imageID is nil.
func (c *imageCache) associatedData(b engine.Bundle, imageID []byte) []byte {
	code := wire.HashCode(b.Code)
	return slices.Concat(c.project.id[:], code[:], imageID)
}

// decrypt decrypts an image in place. It returns nil if that fails.
func (c *imageCache) decrypt(sealed, associatedData []byte) []byte {
	aead, err := c.newestCipher()
	if err != nil {
		return nil
	}
	image, _ := aead.Open(sealed[:0], nil, sealed, associatedData)
	return image
}

// loadProgram starts the code from a cached image, or else evaluates it. Besides the program, it returns a function that
// closes the program.
func (c *imageCache) loadProgram(ctx context.Context, b engine.Bundle) (Program, func(), error) {
	pl := c.project.pool
	if runner, ok := pl.Runner.(ImageRunner); ok {
		program, free, err := pl.Load(ctx, func() (Program, error) { return c.loadImage(ctx, runner, b) })
		if !errors.Is(err, engine.ErrImage) { // ErrImage means that there is no usable image
			return program, free, err
		}
	}
	start := time.Now()
	const replacedBytes = 0 // no program of the project is loaded
	program, free, err := pl.evaluateBundle(ctx, b, replacedBytes)
	if err == nil {
		c.saveImage(program, b, time.Since(start))
	}
	return program, free, err
}

// loadImage starts the code from the local image, or else from the one in the Table. It returns engine.ErrImage if
// neither is usable.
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
	imageID, err := runner.ImageID(b)
	if err != nil {
		return nil, engine.ErrImage
	}
	key := catalog.ImageKeyOf(c.project.id, imageID)
	image := c.decrypt(shared.Get(ctx, key), c.associatedData(b, imageID[:]))
	if image == nil {
		return nil, engine.ErrImage
	}
	c.project.pool.Worker.Go(func(ctx context.Context) { shared.Used(ctx, key) })
	c.logFailure("kept", c.writeFile(b, image)) // keep a local copy first, because LoadImage takes ownership of the bytes
	return runner.LoadImage(b, image)
}

// saveImage caches the image of a program, if its evaluation took long enough to make that worthwhile.
func (c *imageCache) saveImage(program Program, b engine.Bundle, took time.Duration) {
	withImage, ok := program.(imageProgram)
	if !ok || took < c.project.pool.WorthKeeping {
		return
	}
	image, err := withImage.Image()
	if errors.Is(err, engine.ErrImage) { // a WebAssembly module has no image
		return
	}
	if err == nil {
		err = c.writeFile(b, image)
		c.shareImage(b, image)
	}
	c.logFailure("kept", err)
}

// shareImage stores an image in the Table in the background. It does nothing if there is no Table or not enough memory.
func (c *imageCache) shareImage(b engine.Bundle, image []byte) {
	pl := c.project.pool
	shared := c.project.site.Images()
	runner, ok := pl.Runner.(ImageRunner)
	if !ok || shared == nil {
		return
	}
	imageID, err := runner.ImageID(b)
	aead, cipherErr := c.newestCipher()
	if err != nil || cipherErr != nil {
		return
	}
	size := int64(len(image) + aead.Overhead())
	if size > catalog.MaxImage || !pl.Budget.Reserve(size) {
		return
	}
	sealed := aead.Seal(nil, nil, image, c.associatedData(b, imageID[:]))
	pl.Worker.Go(func(ctx context.Context) {
		defer pl.Budget.Release(size)
		c.logFailure("shared", shared.Put(ctx, catalog.ImageKeyOf(c.project.id, imageID), sealed))
	})
}

// logFailure logs err unless it is nil. The argument what completes the message: "kept" for the local file, or "shared" for
// the Table.
func (c *imageCache) logFailure(what string, err error) {
	if err != nil {
		c.project.pool.log.Info("an evaluated program could not be "+what, "project", c.project.id.String(), "error", err)
	}
}

// readFile returns the decrypted image from the local file, or nil if there is no usable one.
func (c *imageCache) readFile(b engine.Bundle) []byte {
	f, err := c.files.Open(catalog.ImageFile(c.project.id))
	if err != nil {
		return nil
	}
	defer f.Close()
	c.files.Release(c.size) // Open has counted the file's size, so release what was counted for it before
	c.size, err = f.Size()
	if err != nil || c.size > catalog.MaxImage {
		return nil
	}
	sealed := make([]byte, c.size)
	if _, err := f.ReadAt(sealed, 0); err != nil {
		return nil
	}
	return c.decrypt(sealed, c.associatedData(b, nil))
}

// writeFile encrypts an image and writes it to the local file. It does not sync the file, because a file that a crash has
// truncated just fails to decrypt.
func (c *imageCache) writeFile(b engine.Bundle, image []byte) error {
	aead, err := c.newestCipher()
	if err != nil {
		return err
	}
	sealed := aead.Seal(nil, nil, image, c.associatedData(b, nil))
	c.files.Release(c.size)
	c.size = 0
	f, err := c.files.Create(catalog.ImageFile(c.project.id))
	if err != nil {
		return err
	}
	if _, err := f.WriteAt(sealed, 0); err != nil {
		return errors.Join(err, f.Truncate(0), f.Close()) // a partial image would only waste space
	}
	c.size = int64(len(sealed))
	return f.Close()
}

// removeImages removes the project's images from the local disk and from the Table.
func (c *imageCache) removeImages(ctx context.Context) error {
	c.files.Release(c.size)
	c.size = 0
	id := c.project.id
	return errors.Join(
		catalog.RemoveFile(c.files.Files, catalog.ImageFile(id)),
		c.project.site.Images().Forget(ctx, id),
	)
}
