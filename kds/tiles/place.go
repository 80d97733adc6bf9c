package tiles

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"filippo.io/torchwood"
	"golang.org/x/mod/sumdb/tlog"

	"github.com/claviger/claviger/internal/gateway"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/kds/api"
)

const (
	latestFile     = "latest"
	checkpointFile = "checkpoint"

	tileWidth     = torchwood.TileWidth
	leafTileLevel = -1           // the value of tlog.Tile.L for a tile of leaves
	leafSize      = 32           // bytes
	leafEntrySize = 2 + leafSize // in a tile, each leaf has a length prefix of two bytes

	// maxTileSize is the size of a full tile of leaves, in bytes. A tile of hashes is smaller.
	maxTileSize = tileWidth * leafEntrySize
)

// ErrPlace means that a name is neither a directory nor a valid address.
var ErrPlace = errors.New("tiles: invalid log location")

// Place is the location of published logs. It is a local directory, or the URL of a directory.
type Place struct {
	name    string // the directory, or the URL without its login, for messages
	address string
	web     *http.Client // nil for a local directory
}

// At returns the place with this name. A name that begins with https:// or http:// is a URL. The place then fetches files
// with the given HTTP client, or with http.DefaultClient if that is nil.
func At(name string, web *http.Client) (*Place, error) {
	if name == "" {
		return nil, fmt.Errorf("%w: its name is empty", ErrPlace)
	}
	if !strings.HasPrefix(name, "https://") && !strings.HasPrefix(name, "http://") {
		return &Place{name: name}, nil
	}
	u, err := redact.Parse(name)
	if err != nil || u.Host == "" || u.RawQuery != "" || u.Fragment != "" {
		return nil, fmt.Errorf("%w: write %.200q as in https://log.example.com/keys", ErrPlace, redact.URL(name))
	}
	name = strings.TrimSuffix(name, "/")
	if web == nil {
		web = http.DefaultClient
	}
	return &Place{name: redact.URL(name), address: name, web: web}, nil
}

// displayName returns the name for messages, without a password.
func (p *Place) displayName() string {
	if p.web == nil {
		return p.name
	}
	return redact.URL(p.name)
}

// readFile returns a file of at most limit bytes. The error for a missing file matches fs.ErrNotExist.
func (p *Place) readFile(ctx context.Context, name string, limit int64) ([]byte, error) {
	body, err := p.openFile(ctx, name)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	raw, err := io.ReadAll(io.LimitReader(body, limit+1))
	if err != nil {
		return nil, fmt.Errorf("%s/%s: %w", p.displayName(), name, err)
	}
	if int64(len(raw)) > limit {
		tooLarge := fmt.Errorf("more than %d bytes", limit)
		return nil, fmt.Errorf("%s/%s: %w", p.displayName(), name, tooLarge)
	}
	return raw, nil
}

func (p *Place) openFile(ctx context.Context, name string) (io.ReadCloser, error) {
	if p.web == nil {
		return os.Open(filepath.Join(p.name, filepath.FromSlash(name)))
	}
	req, err := gateway.NewRequest(ctx, http.MethodGet, p.address+"/"+name, nil)
	if err != nil {
		return nil, err
	}
	res, err := gateway.Do(p.web, req)
	if err != nil {
		return nil, err
	}
	switch res.StatusCode {
	case http.StatusOK:
		return res.Body, nil
	case http.StatusNotFound:
		err = fs.ErrNotExist
	default:
		err = errors.New(res.Status)
	}
	return nil, errors.Join(fmt.Errorf("%s/%s: %w", p.displayName(), name, err), res.Body.Close())
}

func epochDir(epoch uint64) string { return fmt.Sprintf("epoch-%d", epoch) }

var epochForm = lazyregexp.New(`^epoch-([1-9][0-9]{0,18})$`)

// readLatestEpoch returns the epoch that the file "latest" names. The result is unverified.
func (p *Place) readLatestEpoch(ctx context.Context) (uint64, error) {
	raw, err := p.readFile(ctx, latestFile, 64)
	if err != nil {
		return 0, err
	}
	match := epochForm.FindStringSubmatch(strings.TrimSpace(string(raw)))
	if match == nil {
		return 0, fmt.Errorf("%s/%s: %.30q names no epoch", p.displayName(), latestFile, raw)
	}
	return strconv.ParseUint(match[1], 10, 64)
}

// readHead returns the published head of an epoch, unverified.
func (p *Place) readHead(ctx context.Context, epoch uint64) (api.LogHead, error) {
	raw, err := p.readFile(ctx, epochDir(epoch)+"/"+checkpointFile, api.MaxCosignedNote)
	return api.LogHead{Note: string(raw)}, err
}

// tileReader reads the hashes of one log for package tlog, which checks them against its head.
type tileReader struct {
	ctx   context.Context // a tileReader serves one call
	place *Place
	dir   string

	mu      sync.Mutex
	checked map[tlog.Tile][]byte // the tiles that package tlog has verified
}

// hashReader reads the hashes of the log in dir, and checks them against a head that the caller trusts. It is safe for concurrent
// use.
func (p *Place) hashReader(ctx context.Context, dir string, head tlog.Tree) tlog.HashReader {
	if head.N == 0 {
		return tlog.HashReaderFunc(func([]int64) ([]tlog.Hash, error) { return nil, errors.New("an empty log has no hashes") })
	}
	return tlog.TileHashReader(head, &tileReader{ctx: ctx, place: p, dir: dir, checked: map[tlog.Tile][]byte{}})
}

// Height implements tlog.TileReader.
func (t *tileReader) Height() int { return torchwood.TileHeight }

// SaveTiles implements tlog.TileReader.
func (t *tileReader) SaveTiles(tiles []tlog.Tile, data [][]byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, tile := range tiles {
		t.checked[tile] = data[i]
	}
}

// ReadTiles implements tlog.TileReader.
func (t *tileReader) ReadTiles(tiles []tlog.Tile) ([][]byte, error) {
	out := make([][]byte, len(tiles))
	for i, tile := range tiles {
		t.mu.Lock()
		raw, known := t.checked[tile]
		t.mu.Unlock()
		if !known {
			var err error
			raw, err = t.place.readTile(t.ctx, t.dir, tile, tlog.HashSize*tile.W)
			if err != nil {
				return nil, err
			}
		}
		out[i] = raw
	}
	return out, nil
}

// readTile returns the first size bytes of a tile. If a partial tile is gone, it reads the full tile that has replaced it.
func (p *Place) readTile(ctx context.Context, dir string, t tlog.Tile, size int) ([]byte, error) {
	raw, err := p.readFile(ctx, dir+"/"+torchwood.TilePath(t), maxTileSize)
	if errors.Is(err, fs.ErrNotExist) && t.W < torchwood.TileWidth {
		t.W = torchwood.TileWidth
		raw, err = p.readFile(ctx, dir+"/"+torchwood.TilePath(t), maxTileSize)
	}
	if err != nil {
		return nil, err
	}
	if len(raw) < size {
		return nil, fmt.Errorf("%s/%s/%s: %d bytes, %d are missing: it was altered", p.displayName(), dir, torchwood.TilePath(t), len(raw), size-len(raw))
	}
	return raw[:size], nil
}

// readLeafTile returns the leaves of one tile. It does not verify them.
func (p *Place) readLeafTile(ctx context.Context, dir string, index int64, width int) ([][32]byte, error) {
	raw, err := p.readTile(ctx, dir, tlog.Tile{H: torchwood.TileHeight, L: leafTileLevel, N: index, W: width}, width*leafEntrySize)
	if err != nil {
		return nil, err
	}
	leaves := make([][32]byte, 0, width)
	for len(raw) > 0 {
		var entry []byte
		entry, raw, err = torchwood.ReadTileEntry(raw)
		if err != nil || len(entry) != leafSize {
			return nil, fmt.Errorf("%s/%s: the leaves of tile %d were altered", p.displayName(), dir, index)
		}
		leaves = append(leaves, [32]byte(entry))
	}
	return leaves, nil
}
