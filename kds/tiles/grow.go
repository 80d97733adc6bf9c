package tiles

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"filippo.io/torchwood"
	"golang.org/x/mod/sumdb/tlog"

	"github.com/claviger/claviger/internal/durable"
)

// flushEvery is how many leaves are added before their tiles are written. This number fills whole tiles on the two lowest levels.
const flushEvery = torchwood.TileWidth * torchwood.TileWidth

// logAppender adds leaves to a log on the disk. The caller must compare the root with the signed head before it publishes that
// head.
type logAppender struct {
	ctx           context.Context
	place         *Place // the directory of all published logs
	dir           string
	written       tlog.Tree // the tree on the disk
	writtenHashes tlog.HashReader
	newHashes     []tlog.Hash // not written yet
	newLeaves     [][32]byte  // not written yet
}

func (p *Place) newAppender(ctx context.Context, dir string, from tlog.Tree) *logAppender {
	return &logAppender{ctx: ctx, place: p, dir: dir, written: from, writtenHashes: p.hashReader(ctx, dir, from)}
}

func (g *logAppender) size() int64 { return g.written.N + int64(len(g.newLeaves)) }

// ReadHashes implements tlog.HashReader.
func (g *logAppender) ReadHashes(indexes []int64) ([]tlog.Hash, error) {
	writtenCount := tlog.StoredHashCount(g.written.N)
	out := make([]tlog.Hash, len(indexes))
	var onDisk []int64
	for i, at := range indexes {
		switch {
		case at < writtenCount:
			onDisk = append(onDisk, at)
		case at-writtenCount < int64(len(g.newHashes)):
			out[i] = g.newHashes[at-writtenCount]
		default:
			return nil, fmt.Errorf("tiles: hash %d of a log of %d leaves", indexes[i], g.size())
		}
	}
	if len(onDisk) == 0 {
		return out, nil
	}
	hashes, err := g.writtenHashes.ReadHashes(onDisk)
	if err != nil {
		return nil, err
	}
	for i, at := range indexes {
		if at < writtenCount {
			out[i] = hashes[0]
			hashes = hashes[1:]
		}
	}
	return out, nil
}

// addLeaf appends a leaf. It writes the tiles after every flushEvery leaves.
func (g *logAppender) addLeaf(leaf [32]byte) error {
	hashes, err := tlog.StoredHashesForRecordHash(g.size(), tlog.RecordHash(leaf[:]), g)
	if err != nil {
		return err
	}
	g.newHashes = append(g.newHashes, hashes...)
	g.newLeaves = append(g.newLeaves, leaf)
	if g.size()%flushEvery == 0 {
		return g.flushTiles()
	}
	return nil
}

func (g *logAppender) flushTiles() error {
	if len(g.newLeaves) == 0 {
		return nil
	}
	root, err := tlog.TreeHash(g.size(), g)
	if err != nil {
		return err
	}
	for _, t := range tlog.NewTiles(torchwood.TileHeight, g.written.N, g.size()) {
		data, err := tlog.ReadTileData(t, g)
		if err != nil {
			return err
		}
		if err := g.writeTile(t, data); err != nil {
			return err
		}
		if t.L == 0 {
			if err := g.writeLeaves(t, data); err != nil {
				return err
			}
		}
	}
	g.written = tlog.Tree{N: g.size(), Hash: root}
	g.writtenHashes = g.place.hashReader(g.ctx, g.dir, g.written)
	g.newHashes = nil
	g.newLeaves = nil
	return nil
}

// writeLeaves writes the tile of leaves that corresponds to the hash tile t.
func (g *logAppender) writeLeaves(t tlog.Tile, hashes []byte) error {
	start := t.N * torchwood.TileWidth
	var leaves [][32]byte
	if start < g.written.N { // the tile's first leaves are already on the disk
		var err error
		leaves, err = g.place.readLeafTile(g.ctx, g.dir, t.N, int(g.written.N-start))
		if err != nil {
			return err
		}
	}
	firstNew := start + int64(len(leaves)) - g.written.N // an index into g.newLeaves
	missing := int64(t.W - len(leaves))
	leaves = append(leaves, g.newLeaves[firstNew:firstNew+missing]...)

	var bundle []byte
	for i, leaf := range leaves {
		if tlog.RecordHash(leaf[:]) != tlog.Hash(hashes[tlog.HashSize*i:]) {
			return fmt.Errorf("%s/%s: leaf %d was altered", g.place.name, g.dir, start+int64(i))
		}
		var err error
		bundle, err = torchwood.AppendTileEntry(bundle, leaf[:])
		if err != nil {
			return err
		}
	}
	t.L = leafTileLevel
	return g.writeTile(t, bundle)
}

func (g *logAppender) writeTile(t tlog.Tile, data []byte) error {
	return g.place.writeFile(g.dir+"/"+torchwood.TilePath(t), data)
}

// writeFile replaces a file, and makes it readable for everybody.
func (p *Place) writeFile(name string, data []byte) error {
	name = filepath.Join(p.name, filepath.FromSlash(name))
	if err := durable.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	return durable.Replace(name, data, 0o644)
}

// partialTileDirs returns the directories of the partial tiles at the end of a log of this size, one for each level. Such a
// directory has the path of the full tile, with the suffix ".p".
func partialTileDirs(dir string, size int64) (names []string) {
	for level := leafTileLevel; ; level++ {
		// A tile of leaves covers TileWidth leaves, and so does a tile of level 0. Each higher level covers TileWidth times more.
		leavesPerTile := int64(1) << (torchwood.TileHeight * (max(level, 0) + 1))
		if level > 0 && leavesPerTile/torchwood.TileWidth > size { // the tree does not reach this level
			return names
		}
		last := tlog.Tile{H: torchwood.TileHeight, L: level, N: size / leavesPerTile, W: torchwood.TileWidth}
		names = append(names, dir+"/"+torchwood.TilePath(last)+".p")
	}
}

// removeOldPartials removes partial tiles that are no longer needed. It keeps those of the previous and the current log
// size. The log had cleanedSize leaves at the last cleanup, and only the tiles at that end are examined. If cleanedSize is
// zero, it examines the whole directory.
func (p *Place) removeOldPartials(dir string, cleanedSize, previousSize, currentSize int64) error {
	needed := append(partialTileDirs(dir, previousSize), partialTileDirs(dir, currentSize)...)
	if cleanedSize == 0 {
		return p.removePartialsExcept(dir, needed)
	}
	var failed error
	for _, name := range partialTileDirs(dir, cleanedSize) {
		if !slices.Contains(needed, name) {
			failed = errors.Join(failed, os.RemoveAll(filepath.Join(p.name, filepath.FromSlash(name))))
		}
	}
	return failed
}

func (p *Place) removePartialsExcept(dir string, needed []string) error {
	// The partial tiles are in the directories with the suffix ".p".
	return filepath.WalkDir(filepath.Join(p.name, dir), func(name string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() || filepath.Ext(name) != ".p" {
			return err
		}
		rel, err := filepath.Rel(p.name, name)
		if err != nil {
			return err
		}
		if !slices.Contains(needed, filepath.ToSlash(rel)) {
			if err := os.RemoveAll(name); err != nil {
				return err
			}
		}
		return fs.SkipDir
	})
}
