package functions

import (
	"context"
	"crypto/cipher"
	"errors"
	"io/fs"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/stores"
)

// An evaluated program is kept on disk where evaluating it again would take long: an
// interpreter needs seconds for a large bundle. The file is sealed and bound to the
// project and the code, the image in it to the engine. Without it, or with another
// one, the code is evaluated. It need not be backed up or moved.

// worthKeeping is how long an evaluation takes whose result is kept.
const worthKeeping = 50 * time.Millisecond

// maxImage bounds the file, in bytes.
const maxImage = 80 << 20

func imageName(id ProjectID) string { return storeName(id) + ".image" }

// imaged is a Program of a limitedRunner.
type imaged interface {
	Image() ([]byte, error)
}

// images keeps the image of one project. Its key comes from the newest version of the store's key: an image is code that the engine believes.
// The store gets its keys through images, so that the cluster is asked once for both.
type images struct {
	files *quotaFiles
	id    ProjectID
	keys  stores.Keys
	size  int64 // of the file

	key atomic.Pointer[imageCipher] // the last one that was derived
}

type imageCipher struct {
	version uint64
	cipher.AEAD
}

// Known implements persist.KeyVersions.
func (i *images) Known() (oldest, newest uint64) { return i.keys.Known() }

// Ask implements persist.KeyVersions.
func (i *images) Ask(ctx context.Context) (oldest, newest uint64, err error) { return i.keys.Ask(ctx) }

// Key implements persist.KeyVersions.
func (i *images) Key(ctx context.Context, version uint64) (secret.Key, error) {
	key, err := i.keys.Key(ctx, version)
	if _, newest := i.Known(); err != nil || version != newest {
		return key, err
	}
	derived, err := key.Derive("claviger/functions/image/v1", 32)
	if err != nil {
		return key, err
	}
	defer derived.Destroy()
	aead, err := newCardCipher(derived.Reveal())
	if err == nil {
		i.key.Store(&imageCipher{version, aead})
	}
	return key, err
}

func (i *images) aead() (cipher.AEAD, error) {
	for {
		_, newest := i.Known()
		if have := i.key.Load(); have != nil && have.version == newest {
			return have.AEAD, nil
		}
		ctx, cancel := context.WithTimeout(context.Background(), imageTime)
		key, err := i.Key(ctx, newest)
		cancel()
		if key.Destroy(); err != nil {
			return nil, err
		}
	}
}

func (i *images) purpose(code CodeHash) []byte { return append(i.id[:], code[:]...) }

// read returns the image of that code, or nil.
func (i *images) read(code CodeHash) []byte {
	f, err := i.files.Open(imageName(i.id))
	if err != nil {
		return nil
	}
	defer f.Close()
	if i.size, err = f.Size(); err != nil || i.size > maxImage {
		return nil
	}
	raw := make([]byte, i.size)
	if _, err := f.ReadAt(raw, 0); err != nil {
		return nil
	}
	aead, err := i.aead()
	if err != nil {
		return nil
	}
	image, err := aead.Open(raw[:0], nil, raw, i.purpose(code))
	if err != nil {
		return nil
	}
	return image
}

// write replaces the image. A file that was cut short by a crash does not open.
func (i *images) write(code CodeHash, image []byte) error {
	aead, err := i.aead()
	if err != nil {
		return err
	}
	sealed := aead.Seal(nil, nil, image, i.purpose(code))
	_ = i.files.disk.take(i.files.usage, -i.size, true)
	i.size = 0
	f, err := i.files.Create(imageName(i.id))
	if err != nil {
		return err
	}
	if _, err = f.WriteAt(sealed, 0); err == nil {
		i.size = int64(len(sealed))
	} else {
		err = errors.Join(err, f.Truncate(0)) // an incomplete one would only take room
	}
	return errors.Join(err, f.Close())
}

// remove removes the file.
func (i *images) remove() error {
	_ = i.files.disk.take(i.files.usage, -i.size, true)
	i.size = 0
	return remove(i.files.Files, imageName(i.id))
}

// imageSize returns the bytes of a project's image.
func imageSize(files persist.Files, id ProjectID) (int64, error) {
	f, err := files.Open(imageName(id))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	size, err := f.Size()
	return size, errors.Join(err, f.Close())
}

// projectSize returns the bytes of all files of a project, and whether its store is
// there.
func projectSize(files persist.Files, id ProjectID) (int64, bool, error) {
	n, found, err := persist.Size(files, storeName(id))
	if err != nil {
		return 0, false, err
	}
	image, err := imageSize(files, id)
	return n + image, found, err
}

// loadStored loads the code of a deployment from its image, or evaluates it.
func (p *project) loadStored(ctx context.Context, b engine.Bundle) (Program, func(), error) {
	if runner, ok := p.host.cfg.Runner.(limitedRunner); ok {
		program, free, err := p.host.loadBy(ctx, func() (Program, error) { return p.loadImage(ctx, runner, b) })
		if err == nil || !errors.Is(err, engine.ErrImage) {
			return program, free, err
		}
	}
	start := time.Now()
	program, free, err := p.host.load(ctx, b)
	if err == nil {
		p.keepImage(program, b, time.Since(start))
	}
	return program, free, err
}

// loadImage takes the image of this host, or that of the others.
func (p *project) loadImage(ctx context.Context, runner limitedRunner, b engine.Bundle) (Program, error) {
	code := HashCode(b.Code)
	if image := p.images.read(code); image != nil {
		if program, err := runner.LoadImage(b, image); !errors.Is(err, engine.ErrImage) {
			return program, err
		}
	}
	image := p.sharedImage(ctx, runner, b)
	if image == nil {
		return nil, engine.ErrImage
	}
	if err := p.images.write(code, image); err != nil { // LoadImage keeps the bytes
		p.host.cfg.Logger.Info("an evaluated program is not kept", "project", p.id.String(), "error", err)
	}
	return runner.LoadImage(b, image)
}

// keepImage writes the program's image if evaluating it took long.
func (p *project) keepImage(program Program, b engine.Bundle, took time.Duration) {
	from, ok := program.(imaged)
	if !ok || took < p.host.worthKeeping {
		return
	}
	image, err := from.Image()
	if err == nil {
		err = p.images.write(HashCode(b.Code), image)
		p.shareImage(b, image)
	}
	if err != nil {
		p.host.cfg.Logger.Info("an evaluated program is not kept", "project", p.id.String(), "error", err)
	}
}
