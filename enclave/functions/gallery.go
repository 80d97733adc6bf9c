package functions

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Hosts that share a Table evaluate a program once. Its image is there as a store with one version, sealed with a key of the project and named
// by project, code, limits and build of the engine. The database can lose an image or show another one: then a host evaluates the code itself.
// The hosts' store has a list of the images, so that the oldest unused go.
const (
	prefixImage   = "i/"      // then a project and a part of the image's id → imageRecord
	imagePiece    = 512 << 10 // bytes of one page
	imageTime     = 10 * time.Second
	mostImages    = 1000 // of all projects
	mostOfOne     = 2    // of one project: while the hosts are updated, there are two builds
	imagesShare   = 8    // the part of Config.DiskBytes that all images may take
	imageUsed     = time.Hour
	imageHeadSize = 16 + 4 // first page, and how many there are
)

// imageRecord says when an image was used, to the hour. The clock decides no more than which image goes first.
type imageRecord struct {
	Bytes int64 `cbor:"1,keyasint"`
	Used  int64 `cbor:"2,keyasint"` // Unix seconds
}

// imageKey is where the record of an image is.
func imageKey(id ProjectID, image [32]byte) string {
	return prefixImage + string(id[:]) + string(image[:16])
}

func imageStore(key string) string {
	return "image-" + hex.EncodeToString([]byte(key[len(prefixImage):]))
}

// imagePages names the pages of an image.
func imagePages(first persist.PageID, n int) []persist.PageID {
	ids := make([]persist.PageID, n)
	for i := range ids {
		ids[i] = first
		binary.BigEndian.PutUint32(ids[i][12:], binary.BigEndian.Uint32(first[12:])+uint32(i))
	}
	return ids
}

// sharedImage returns the image that another host has left, or nil.
func (p *project) sharedImage(ctx context.Context, runner limitedRunner, b engine.Bundle) []byte {
	c := p.host.common
	if c == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, imageTime)
	defer cancel()
	id, err := runner.ImageID(b)
	if err != nil {
		return nil
	}
	key := imageKey(p.id, id)
	head, err := c.host.cfg.Table.Head(ctx, imageStore(key), 0)
	if err != nil || len(head.Sealed) != imageHeadSize {
		return nil
	}
	n := binary.BigEndian.Uint32(head.Sealed[16:])
	if n == 0 || n > maxImage/imagePiece {
		return nil
	}
	pages, err := c.host.cfg.Table.Pages(ctx, imageStore(key), imagePages(persist.PageID(head.Sealed[:16]), int(n)))
	if err != nil || slices.ContainsFunc(pages, func(page []byte) bool { return len(page) > imagePiece }) {
		return nil
	}
	sealed := slices.Concat(pages...)
	aead, err := p.images.aead()
	if err != nil {
		return nil
	}
	image, err := aead.Open(sealed[:0], nil, sealed, append(p.images.purpose(HashCode(b.Code)), id[:]...))
	if err != nil {
		return nil
	}
	p.host.worker.aside(func(ctx context.Context) { c.usedImage(ctx, key) })
	return image
}

// usedImage notes that an image was used, unless that was noted lately.
func (c *common) usedImage(ctx context.Context, key string) {
	ctx, cancel := context.WithTimeout(ctx, imageTime)
	defer cancel()
	_ = c.store.Update(ctx, func(tx *persist.Tx) error { // or it goes earlier
		raw, there, err := tx.Get([]byte(key))
		if err != nil || !there {
			return err
		}
		is, err := wire.DecodeOpen[imageRecord](raw)
		if now := c.host.cfg.Clock(); err == nil && now.Sub(time.Unix(is.Used, 0)).Abs() > imageUsed {
			is.Used = now.Unix()
			err = putImageRecord(tx, key, is)
		}
		return err
	})
}

func putImageRecord(tx *persist.Tx, key string, is imageRecord) error {
	raw, err := wire.Codec.Marshal(is)
	return errors.Join(err, tx.Put([]byte(key), raw))
}

// shareImage leaves the image for other hosts, while nobody waits for it.
func (p *project) shareImage(b engine.Bundle, image []byte) {
	c := p.host.common
	runner, ok := p.host.cfg.Runner.(limitedRunner)
	if !ok || c == nil {
		return
	}
	id, err := runner.ImageID(b)
	aead, bad := p.images.aead()
	if err != nil || bad != nil {
		return
	}
	size := int64(len(image) + aead.Overhead())
	if size > maxImage || !p.host.budget.Reserve(size) {
		return
	}
	sealed := aead.Seal(nil, nil, image, append(p.images.purpose(HashCode(b.Code)), id[:]...))
	p.host.worker.aside(func(ctx context.Context) {
		defer p.host.budget.Release(size)
		ctx, cancel := context.WithTimeout(ctx, imageTime)
		defer cancel()
		if err := c.putImage(ctx, imageKey(p.id, id), sealed); err != nil {
			p.host.cfg.Logger.Info("an evaluated program is not shared", "project", p.id.String(), "error", err)
		}
	})
}

// putImage makes room, and keeps an image. Its record comes first: what has none would stay for ever.
func (c *common) putImage(ctx context.Context, key string, sealed []byte) error {
	err := c.dropImages(ctx, key, int64(len(sealed)))
	if err != nil {
		return err
	}
	err = c.store.Update(ctx, func(tx *persist.Tx) error {
		return putImageRecord(tx, key, imageRecord{int64(len(sealed)), c.host.cfg.Clock().Unix()})
	})
	if err != nil {
		return err
	}
	first := persist.PageID(wire.NewInvocation())
	binary.BigEndian.PutUint32(first[12:], 0)
	commit := persist.Commit{Head: persist.Head{Version: 1}}
	for piece := range slices.Chunk(sealed, imagePiece) {
		commit.Pages = append(commit.Pages, persist.Page{Data: piece})
	}
	for i, id := range imagePages(first, len(commit.Pages)) {
		commit.Pages[i].ID = id
	}
	commit.Head.Sealed = binary.BigEndian.AppendUint32(first[:], uint32(len(commit.Pages)))
	err = c.host.cfg.Table.Commit(ctx, imageStore(key), &commit)
	if errors.Is(err, persist.ErrConflict) { // another host has left it at this moment
		err = nil
	}
	return err
}

// dropImages removes what is in the place of a new image, and as many others as it takes: those of the same project and then of all that were
// not used for longest.
func (c *common) dropImages(ctx context.Context, key string, size int64) error {
	type image struct {
		key string
		imageRecord
	}
	var all []image
	err := c.store.View(ctx, func(tx *persist.Tx) error {
		for k, raw := range tx.Prefix([]byte(prefixImage)) {
			is, err := wire.DecodeOpen[imageRecord](raw)
			if err != nil || len(k) != len(key) {
				return errors.Join(ErrFormat, err)
			}
			all = append(all, image{string(k), is})
		}
		return nil
	})
	if err != nil {
		return err
	}
	slices.SortFunc(all, func(a, b image) int { return cmp.Compare(b.Used, a.Used) }) // the newest first
	count, ofOne, bytes := 1, 1, size
	gone := []string{key}
	project := len(prefixImage) + len(ProjectID{})
	for _, is := range all {
		same := is.key[:project] == key[:project]
		if is.key == key {
			continue
		}
		if count == mostImages || same && ofOne == mostOfOne || bytes+is.Bytes > c.host.cfg.DiskBytes/imagesShare {
			gone = append(gone, is.key)
			continue
		}
		count, bytes = count+1, bytes+is.Bytes
		if same {
			ofOne++
		}
	}
	return c.removeImages(ctx, gone)
}

// removeImages removes images, and then their records.
func (c *common) removeImages(ctx context.Context, keys []string) error {
	for _, key := range keys {
		if err := c.host.cfg.Table.Remove(ctx, imageStore(key)); err != nil {
			return err
		}
	}
	return c.store.Update(ctx, func(tx *persist.Tx) (err error) {
		for _, key := range keys {
			err = errors.Join(err, tx.Delete([]byte(key)))
		}
		return err
	})
}

// forgetImages removes the images of a project that is deleted.
func (c *common) forgetImages(ctx context.Context, id ProjectID) error {
	if c == nil {
		return nil
	}
	var keys []string
	err := c.store.View(ctx, func(tx *persist.Tx) error {
		for k := range tx.Keys([]byte(prefixImage + string(id[:]))) {
			keys = append(keys, string(k))
		}
		return nil
	})
	if err != nil || len(keys) == 0 {
		return err
	}
	return c.removeImages(ctx, keys)
}
