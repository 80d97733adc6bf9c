package catalog

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Limits and format of images. An image is the memory of a program after its code has been evaluated.
const (
	MaxImage     = 80 << 20         // bytes of one image
	ImageTimeout = 10 * time.Second // the timeout of one operation on an image

	prefixImage         = "i/"      // + project id + first half of the image id → imageRecord
	imagePageSize       = 512 << 10 // bytes
	maxImages           = 1000      // of all projects together
	maxImagesPerProject = 2         // two, because two builds of the engine run side by side during an update
	imagesQuotaDivisor  = 8         // all images together may use Config.DiskBytes divided by this
	imageUsedStep       = time.Hour // the precision of imageRecord.Used
	imageHeadSize       = 16 + 4    // the id of the first page (16 bytes), and the number of pages (4 bytes)
)

// Images is a cache of evaluated programs that hosts share through a Table (a database). Each encrypted memory image is kept
// as a store with a single version. The hosts' store, which holds the data common to all hosts, lists the images, so that
// the least recently used ones can be evicted. If the database loses an image or returns a wrong one, the host evaluates the
// code itself.
type Images struct {
	cfg        *Config
	table      persist.Table
	hostsStore *persist.Map // lists the images
}

// imageRecord holds the size of an image and the time of its last use, accurate to imageUsedStep. The untrusted clock
// affects only the order of eviction.
type imageRecord struct {
	Bytes int64 `cbor:"1,keyasint"`
	Used  int64 `cbor:"2,keyasint"` // Unix seconds
}

// ImageKey identifies an image by its project and by the id that the engine gives it.
type ImageKey string

// ImageKeyOf returns the key of a project's image.
func ImageKeyOf(id wire.ProjectID, image [32]byte) ImageKey {
	return ImageKey(prefixImage + string(id[:]) + string(image[:16]))
}

// Store returns the name of the image's store.
func (k ImageKey) Store() string { return "image-" + hex.EncodeToString([]byte(k[len(prefixImage):])) }

func (k ImageKey) projectPrefix() ImageKey { return k[:len(prefixImage)+len(wire.ProjectID{})] }

// imagePages returns n consecutive page ids, starting with first. The last four bytes of an id, from offset 12, are a counter.
func imagePages(first persist.PageID, n int) []persist.PageID {
	ids := make([]persist.PageID, n)
	for i := range ids {
		ids[i] = first
		binary.BigEndian.PutUint32(ids[i][12:], binary.BigEndian.Uint32(first[12:])+uint32(i))
	}
	return ids
}

// Get returns an encrypted image, or nil if it is missing or cannot be read.
func (s *Images) Get(ctx context.Context, key ImageKey) []byte {
	ctx, cancel := context.WithTimeout(ctx, ImageTimeout)
	defer cancel()
	const newestVersion = 0
	head, err := s.table.Head(ctx, key.Store(), newestVersion)
	if err != nil || len(head.Sealed) != imageHeadSize {
		return nil
	}
	pageCount := binary.BigEndian.Uint32(head.Sealed[16:]) // the count follows the 16-byte id of the first page
	if pageCount == 0 || pageCount > MaxImage/imagePageSize {
		return nil
	}
	pages, err := s.table.Pages(ctx, key.Store(), imagePages(persist.PageID(head.Sealed), int(pageCount)))
	if err != nil || slices.ContainsFunc(pages, func(page []byte) bool { return len(page) > imagePageSize }) {
		return nil
	}
	return slices.Concat(pages...)
}

// Used records that an image was used, unless a use was already recorded within imageUsedStep. It ignores errors, because
// they only cause the image to be evicted earlier.
func (s *Images) Used(ctx context.Context, key ImageKey) {
	ctx, cancel := context.WithTimeout(ctx, ImageTimeout)
	defer cancel()
	_ = s.hostsStore.Update(ctx, func(tx *persist.Tx) error {
		r, found, err := records.Get[imageRecord](tx, []byte(key))
		now := s.cfg.Clock()
		if err != nil || !found {
			return err
		}
		if now.Sub(time.Unix(r.Used, 0)).Abs() <= imageUsedStep {
			return nil
		}
		return records.Put(tx, []byte(key), imageRecord{r.Bytes, now.Unix()})
	})
}

// Put stores an image, after evicting others if necessary. It writes the image's record first, because an image without a
// record would never be evicted.
func (s *Images) Put(ctx context.Context, key ImageKey, sealed []byte) error {
	ctx, cancel := context.WithTimeout(ctx, ImageTimeout)
	defer cancel()
	if err := s.evictFor(ctx, key, int64(len(sealed))); err != nil {
		return err
	}
	err := s.hostsStore.Update(ctx, func(tx *persist.Tx) error {
		return records.Put(tx, []byte(key), imageRecord{int64(len(sealed)), s.cfg.Clock().Unix()})
	})
	if err != nil {
		return err
	}

	first := persist.PageID(wire.NewInvocation()) // a random id
	binary.BigEndian.PutUint32(first[12:], 0)     // start the id's counter at zero
	pieces := slices.Collect(slices.Chunk(sealed, imagePageSize))
	head := binary.BigEndian.AppendUint32(first[:], uint32(len(pieces)))
	commit := persist.Commit{Head: persist.Head{Version: 1, Sealed: head}}
	for i, id := range imagePages(first, len(pieces)) {
		commit.Pages = append(commit.Pages, persist.Page{ID: id, Data: pieces[i]})
	}
	err = s.table.Commit(ctx, key.Store(), &commit)
	if errors.Is(err, persist.ErrConflict) { // another host has stored the image first
		return nil
	}
	return err
}

// evictFor makes space for a new image of the given size. It removes any existing image with the same key, and the least
// recently used images that would exceed the limits.
func (s *Images) evictFor(ctx context.Context, key ImageKey, size int64) error {
	all, err := s.readRecords(ctx, prefixImage)
	if err != nil {
		return err
	}
	delete(all, key)
	newestFirst := slices.SortedFunc(maps.Keys(all), func(a, b ImageKey) int {
		return cmp.Or(cmp.Compare(all[b].Used, all[a].Used), cmp.Compare(a, b))
	})

	// These totals cover the images that are kept, starting with the new one.
	kept := 1
	keptOfProject := 1
	keptBytes := size
	evicted := []ImageKey{key} // any existing image with the same key is replaced
	for _, k := range newestFirst {
		sameProject := k.projectPrefix() == key.projectPrefix()
		tooMany := kept == maxImages || (sameProject && keptOfProject == maxImagesPerProject)
		tooLarge := keptBytes+all[k].Bytes > s.cfg.DiskBytes/imagesQuotaDivisor
		if tooMany || tooLarge {
			evicted = append(evicted, k)
			continue
		}
		kept++
		keptBytes += all[k].Bytes
		if sameProject {
			keptOfProject++
		}
	}
	return s.removeImages(ctx, evicted)
}

func (s *Images) readRecords(ctx context.Context, prefix string) (map[ImageKey]imageRecord, error) {
	return records.Read(ctx, s.hostsStore, func(tx *persist.Tx) (map[ImageKey]imageRecord, error) {
		all := map[ImageKey]imageRecord{}
		for key, raw := range tx.Prefix([]byte(prefix)) {
			r, err := wire.DecodeOpen[imageRecord](raw)
			if err != nil || len(key) != len(ImageKeyOf(wire.ProjectID{}, [32]byte{})) { // all keys have the same length
				return nil, errors.Join(wire.ErrFormat, err)
			}
			all[ImageKey(key)] = r
		}
		return all, nil
	})
}

// removeImages removes the images first, and then their records.
func (s *Images) removeImages(ctx context.Context, keys []ImageKey) error {
	for _, key := range keys {
		if err := s.table.Remove(ctx, key.Store()); err != nil {
			return err
		}
	}
	return s.hostsStore.Update(ctx, func(tx *persist.Tx) (err error) {
		for _, key := range keys {
			err = errors.Join(err, tx.Delete([]byte(key)))
		}
		return err
	})
}

// Forget removes all images of a project. It does nothing if s is nil.
func (s *Images) Forget(ctx context.Context, id wire.ProjectID) error {
	if s == nil {
		return nil
	}
	all, err := s.readRecords(ctx, string(projectKey(prefixImage, id)))
	if err != nil || len(all) == 0 {
		return err
	}
	return s.removeImages(ctx, slices.Collect(maps.Keys(all)))
}
