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

// Limits of images.
const (
	MaxImage  = 80 << 20 // bytes
	ImageTime = 10 * time.Second

	prefixImage   = "i/"      // then a project and a part of the image's id → imageRecord
	imagePiece    = 512 << 10 // bytes of one page
	mostImages    = 1000      // of all projects
	mostOfProject = 2         // there are two builds of the engine during an update
	imagesShare   = 8         // all images may take this part of Config.DiskBytes
	imageUsedStep = time.Hour
	imageHeadSize = 16 + 4 // the first page, and the number of pages
)

// Images keeps sealed images of evaluated programs in a Table, each as a store with one version. The hosts' store lists them, so that the least
// recently used ones can go. The database can lose an image or show another one. Then a host evaluates the code itself.
type Images struct {
	cfg   *Config
	table persist.Table
	list  *persist.Map
}

// imageRecord says when an image was used, to the hour. The clock decides only which image goes first.
type imageRecord struct {
	Bytes int64 `cbor:"1,keyasint"`
	Used  int64 `cbor:"2,keyasint"` // Unix seconds
}

// ImageKey names an image by its project and by the id that the engine gives it.
type ImageKey string

// ImageKeyOf makes an ImageKey.
func ImageKeyOf(id wire.ProjectID, image [32]byte) ImageKey {
	return ImageKey(prefixImage + string(id[:]) + string(image[:16]))
}

// Store is the name of the image's store.
func (k ImageKey) Store() string { return "image-" + hex.EncodeToString([]byte(k[len(prefixImage):])) }

func (k ImageKey) project() ImageKey { return k[:len(prefixImage)+len(wire.ProjectID{})] }

func imagePages(first persist.PageID, n int) []persist.PageID {
	ids := make([]persist.PageID, n)
	for i := range ids {
		ids[i] = first
		binary.BigEndian.PutUint32(ids[i][12:], binary.BigEndian.Uint32(first[12:])+uint32(i))
	}
	return ids
}

// Get returns a sealed image, or nil.
func (s *Images) Get(ctx context.Context, key ImageKey) []byte {
	ctx, cancel := context.WithTimeout(ctx, ImageTime)
	defer cancel()
	head, err := s.table.Head(ctx, key.Store(), 0)
	if err != nil || len(head.Sealed) != imageHeadSize {
		return nil
	}
	n := binary.BigEndian.Uint32(head.Sealed[16:])
	if n == 0 || n > MaxImage/imagePiece {
		return nil
	}
	pages, err := s.table.Pages(ctx, key.Store(), imagePages(persist.PageID(head.Sealed), int(n)))
	if err != nil || slices.ContainsFunc(pages, func(page []byte) bool { return len(page) > imagePiece }) {
		return nil
	}
	return slices.Concat(pages...)
}

// Used notes that an image was used, unless that was noted lately. After a failure the image goes earlier.
func (s *Images) Used(ctx context.Context, key ImageKey) {
	ctx, cancel := context.WithTimeout(ctx, ImageTime)
	defer cancel()
	_ = s.list.Update(ctx, func(tx *persist.Tx) error {
		r, there, err := records.Get[imageRecord](tx, []byte(key))
		if now := s.cfg.Clock(); err == nil && there && now.Sub(time.Unix(r.Used, 0)).Abs() > imageUsedStep {
			return records.Put(tx, []byte(key), imageRecord{r.Bytes, now.Unix()})
		}
		return err
	})
}

// Put makes room and keeps an image. Its record comes first, because an image without one would stay for ever.
func (s *Images) Put(ctx context.Context, key ImageKey, sealed []byte) error {
	ctx, cancel := context.WithTimeout(ctx, ImageTime)
	defer cancel()
	if err := s.makeRoom(ctx, key, int64(len(sealed))); err != nil {
		return err
	}
	err := s.list.Update(ctx, func(tx *persist.Tx) error {
		return records.Put(tx, []byte(key), imageRecord{int64(len(sealed)), s.cfg.Clock().Unix()})
	})
	if err != nil {
		return err
	}
	first, pieces := persist.PageID(wire.NewInvocation()), slices.Collect(slices.Chunk(sealed, imagePiece))
	binary.BigEndian.PutUint32(first[12:], 0)
	commit := persist.Commit{Head: persist.Head{Version: 1, Sealed: binary.BigEndian.AppendUint32(first[:], uint32(len(pieces)))}}
	for i, id := range imagePages(first, len(pieces)) {
		commit.Pages = append(commit.Pages, persist.Page{ID: id, Data: pieces[i]})
	}
	if err := s.table.Commit(ctx, key.Store(), &commit); !errors.Is(err, persist.ErrConflict) { // another host may have been first
		return err
	}
	return nil
}

// makeRoom removes the image under the key, and the least recently used ones beyond the limits.
func (s *Images) makeRoom(ctx context.Context, key ImageKey, size int64) error {
	all, err := s.read(ctx, prefixImage)
	if err != nil {
		return err
	}
	delete(all, key)
	count, ofProject, gone := 1, 1, []ImageKey{key}
	for _, k := range slices.SortedFunc(maps.Keys(all), func(a, b ImageKey) int { return cmp.Or(cmp.Compare(all[b].Used, all[a].Used), cmp.Compare(a, b)) }) {
		same := k.project() == key.project()
		if count == mostImages || (same && ofProject == mostOfProject) || size+all[k].Bytes > s.cfg.DiskBytes/imagesShare {
			gone = append(gone, k)
			continue
		}
		if count, size = count+1, size+all[k].Bytes; same {
			ofProject++
		}
	}
	return s.remove(ctx, gone)
}

func (s *Images) read(ctx context.Context, prefix string) (map[ImageKey]imageRecord, error) {
	return records.Read(ctx, s.list, func(tx *persist.Tx) (map[ImageKey]imageRecord, error) {
		all := map[ImageKey]imageRecord{}
		for key, raw := range tx.Prefix([]byte(prefix)) {
			r, err := wire.DecodeOpen[imageRecord](raw)
			if err != nil || len(key) != len(ImageKeyOf(wire.ProjectID{}, [32]byte{})) {
				return nil, errors.Join(wire.ErrFormat, err)
			}
			all[ImageKey(key)] = r
		}
		return all, nil
	})
}

// remove removes images, and then their records.
func (s *Images) remove(ctx context.Context, keys []ImageKey) error {
	for _, key := range keys {
		if err := s.table.Remove(ctx, key.Store()); err != nil {
			return err
		}
	}
	return s.list.Update(ctx, func(tx *persist.Tx) (err error) {
		for _, key := range keys {
			err = errors.Join(err, tx.Delete([]byte(key)))
		}
		return err
	})
}

// Forget removes the images of a project. Nil has none.
func (s *Images) Forget(ctx context.Context, id wire.ProjectID) error {
	if s == nil {
		return nil
	}
	all, err := s.read(ctx, string(keyOf(prefixImage, id)))
	if err != nil || len(all) == 0 {
		return err
	}
	return s.remove(ctx, slices.Collect(maps.Keys(all)))
}
