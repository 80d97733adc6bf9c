// Package images pulls container images for linux/amd64 by digest into a cache, and inspects their layers. It unpacks nothing.
//
// The cache has the registry's bytes unchanged in blobs/sha256, as an OCI layout does. Each use verifies a blob against its digest,
// so a damaged cache costs only a download, and several processes can share it.
package images

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/claviger/claviger/internal/durable"
)

// Limits of one image.
const (
	maxDocument = 4 << 20 // bytes of an index, a manifest or a configuration
	maxLayers   = 256
	maxBytes    = 32 << 30 // of all layers, both before and after decompression
	maxPath     = 4096     // as on Linux
	maxEntries  = 2_000_000
)

// Image is an image whose manifest and configuration are in the cache.
type Image struct {
	Digest string // of the manifest for linux/amd64
	Config v1.Config

	cache      string
	repository name.Repository
	layers     []v1.Descriptor
}

// Open reads the manifest and the configuration of the image with a digest. It asks the image's registry only for what the cache lacks.
func Open(ctx context.Context, cache, image, digest string) (*Image, error) {
	reference, err := name.ParseReference(image)
	if err != nil {
		return nil, err
	}
	hash, err := v1.NewHash(digest)
	if err != nil {
		return nil, err
	}
	if err := createCache(cache); err != nil {
		return nil, fmt.Errorf("cannot create the cache of images: %w", err)
	}
	i := &Image{cache: cache, repository: reference.Context()}
	manifest, err := i.readManifest(ctx, hash)
	if err != nil {
		return nil, err
	}
	if len(manifest.Manifests) > 0 {
		hash, err = selectPlatform(manifest.Manifests)
		if err != nil {
			return nil, err
		}
		manifest, err = i.readManifest(ctx, hash)
		if err != nil {
			return nil, err
		}
	}
	if err := manifest.check(); err != nil {
		return nil, err
	}
	i.Digest = hash.String()
	i.layers = manifest.Layers
	i.Config, err = i.readConfig(ctx, manifest.Config)
	if err != nil {
		return nil, err
	}
	return i, nil
}

// Pull downloads the layers that the cache lacks. It calls progress before each download.
func (i *Image) Pull(ctx context.Context, progress func(string)) error {
	for n, layer := range i.layers {
		if i.isCached(layer.Digest) {
			continue
		}
		progress(fmt.Sprintf("layer %d of %d (%.1f MB)", n+1, len(i.layers), float64(layer.Size)/1e6))
		if err := i.download(ctx, layer); err != nil {
			return fmt.Errorf("layer %d: %w", n+1, err)
		}
	}
	return nil
}

// manifestOrIndex has Manifests if it is an index, and otherwise the other fields.
type manifestOrIndex struct {
	Manifests []v1.Descriptor `json:"manifests"`
	Config    v1.Descriptor   `json:"config"`
	Layers    []v1.Descriptor `json:"layers"`
}

func (m *manifestOrIndex) check() error {
	if !m.Config.MediaType.IsConfig() {
		return errors.New("it is not a container image in the format of OCI or of Docker's schema 2")
	}
	if m.Config.Size > maxDocument || len(m.Layers) > maxLayers {
		return fmt.Errorf("it has more than %d layers, or more than %d MiB of configuration", maxLayers, maxDocument>>20)
	}
	remaining := int64(maxBytes)
	for n, layer := range m.Layers {
		if !layer.MediaType.IsLayer() || !layer.MediaType.IsDistributable() {
			return fmt.Errorf("layer %d has the unsupported type %q", n+1, layer.MediaType)
		}
		if layer.Size < 0 || layer.Size > remaining {
			return errTooLarge
		}
		remaining -= layer.Size
	}
	return nil
}

// selectPlatform finds linux/amd64 in an index. Of several variants, it takes the one that runs on the most processors.
func selectPlatform(manifests []v1.Descriptor) (v1.Hash, error) {
	var best *v1.Descriptor
	var others []string
	for _, m := range manifests {
		switch {
		case m.Platform == nil && len(manifests) == 1:
			return m.Digest, nil // its configuration names the platform
		case m.Platform == nil || m.Platform.OS == "unknown": // a signature or a build attestation
		case m.Platform.OS != "linux" || m.Platform.Architecture != "amd64":
			others = append(others, m.Platform.String())
		case best == nil || m.Platform.Variant < best.Platform.Variant:
			best = &m
		}
	}
	if best == nil {
		return v1.Hash{}, platformError(slices.Compact(others)...)
	}
	return best.Digest, nil
}

func platformError(platforms ...string) error {
	return fmt.Errorf("it exists only for %q, and a guest needs linux/amd64; build it with --platform linux/amd64", platforms)
}

func (i *Image) readManifest(ctx context.Context, digest v1.Hash) (*manifestOrIndex, error) {
	if !i.isCached(digest) {
		fetched, err := remote.Get(i.repository.Digest(digest.String()), remoteOptions(ctx)...)
		if err != nil {
			return nil, explainRegistryError(i.repository, err)
		}
		if len(fetched.Manifest) > maxDocument {
			return nil, fmt.Errorf("its manifest is larger than %d MiB", maxDocument>>20)
		}
		if err := i.storeBlob(digest, bytes.NewReader(fetched.Manifest)); err != nil {
			return nil, err
		}
	}
	var manifest manifestOrIndex
	if err := i.decodeBlob(digest, &manifest); err != nil {
		return nil, fmt.Errorf("its manifest is malformed: %w", err)
	}
	return &manifest, nil
}

func (i *Image) readConfig(ctx context.Context, blob v1.Descriptor) (v1.Config, error) {
	if !i.isCached(blob.Digest) {
		if err := i.download(ctx, blob); err != nil {
			return v1.Config{}, fmt.Errorf("its configuration: %w", err)
		}
	}
	var file v1.ConfigFile
	if err := i.decodeBlob(blob.Digest, &file); err != nil {
		return v1.Config{}, fmt.Errorf("its configuration is malformed: %w", err)
	}
	if file.OS != "linux" || file.Architecture != "amd64" {
		return v1.Config{}, platformError(file.OS + "/" + file.Architecture)
	}
	return file.Config, nil
}

// download fetches a blob from the image's own repository. It ignores the other URLs that a descriptor can name.
func (i *Image) download(ctx context.Context, blob v1.Descriptor) error {
	layer, err := remote.Layer(i.repository.Digest(blob.Digest.String()), remoteOptions(ctx)...)
	if err != nil {
		return explainRegistryError(i.repository, err)
	}
	body, err := layer.Compressed()
	if err != nil {
		return explainRegistryError(i.repository, err)
	}
	defer body.Close()
	return i.storeBlob(blob.Digest, io.LimitReader(body, blob.Size))
}

// createCache keeps private images private on a machine with several users.
func createCache(dir string) error { return os.MkdirAll(filepath.Join(dir, "blobs", "sha256"), 0o700) }

func (i *Image) blobPath(digest v1.Hash) string {
	return filepath.Join(i.cache, "blobs", "sha256", digest.Hex)
}

func (i *Image) isCached(digest v1.Hash) bool {
	file, err := os.Open(i.blobPath(digest))
	if err != nil {
		return false
	}
	defer file.Close()
	actual, _, err := v1.SHA256(file)
	return err == nil && actual == digest
}

func (i *Image) storeBlob(digest v1.Hash, content io.Reader) error {
	draft, err := durable.Begin(i.blobPath(digest), 0o644)
	if err != nil {
		return err
	}
	defer draft.Drop()
	actual, _, err := v1.SHA256(io.TeeReader(content, draft))
	if err != nil {
		return fmt.Errorf("cannot download the content with the digest %s: %w", digest, err)
	}
	if actual != digest {
		return fmt.Errorf("the registry sent content that does not have the digest %s", digest)
	}
	return draft.Replace()
}

func (i *Image) decodeBlob(digest v1.Hash, into any) error {
	raw, err := durable.Read(i.blobPath(digest), maxDocument)
	if err != nil {
		return err
	}
	return json.Unmarshal(raw, into)
}
