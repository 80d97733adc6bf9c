package functions

import (
	"bytes"
	"context"
	"crypto/sha256"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/persist"
)

// imagingRunner keeps images of its programs, as the engine does.
type imagingRunner struct {
	*fakeRunner
	build  string // images of another one are refused
	images atomic.Int64
	given  engine.Limits
}

var _ project.ImageRunner = (*imagingRunner)(nil)

type imagedProgram struct {
	fakeProgram
	image []byte
}

func (p imagedProgram) Image() ([]byte, error) { return p.image, nil }

func (r *imagingRunner) Load(ctx context.Context, code []byte) (Program, error) {
	p, err := r.fakeRunner.Load(ctx, code)
	if err != nil {
		return nil, err
	}
	return imagedProgram{p.(fakeProgram), append([]byte(r.build), code...)}, nil
}

func (r *imagingRunner) LoadWithin(ctx context.Context, b engine.Bundle) (project.Program, error) {
	r.given = b.Limits
	return r.Load(ctx, b.Code)
}

func (r *imagingRunner) ImageID(b engine.Bundle) ([32]byte, error) {
	return sha256.Sum256(append([]byte(r.build), b.Code...)), nil
}

func (r *imagingRunner) LoadImage(b engine.Bundle, image []byte) (project.Program, error) {
	if !bytes.Equal(image, append([]byte(r.build), b.Code...)) {
		return nil, engine.ErrImage
	}
	r.images.Add(1)
	r.open.Add(1)
	return imagedProgram{fakeProgram{r.fakeRunner, string(b.Code)}, image}, nil
}

// TestRestartsEvaluateNothing: what a deployment has evaluated is there after a restart, unless the machine's host has touched it,
// or the runtime is another build.
func TestRestartsEvaluateNothing(t *testing.T) {
	t.Parallel()
	runner := &imagingRunner{fakeRunner: newRunner(), build: "a"}
	o := newOwner(t, func(c *Config) { c.Runner = runner })
	o.host.pool.WorthKeeping = 0
	restart := func(name string, evaluations, images int64) {
		t.Helper()
		before, had := runner.loaded.Load(), runner.images.Load()
		o.restarts()
		o.host.pool.WorthKeeping = 0
		want(t, call(t, o.client("p", "1"), "version"), `"1"`)
		if e, i := runner.loaded.Load()-before, runner.images.Load()-had; e != evaluations || i != images {
			t.Errorf("%s: %d evaluations and %d images, want %d and %d", name, e, i, evaluations, images)
		}
	}
	o.deploys("0", Settings{})
	old := o.readImage()
	o.deploys("1", Settings{})
	restart("as it was", 0, 1)
	raw := o.readImage()
	changed := slices.Clone(raw)
	changed[len(changed)-1] ^= 1
	for name, image := range map[string][]byte{"cut": raw[:len(raw)-1], "empty": nil, "changed": changed, "of other code": old} {
		o.writeImage(image)
		restart(name, 1, 0)
		restart(name+", mended", 0, 1)
	}
	runner.build = "b"
	restart("another build", 1, 0)
	restart("the same build", 0, 1)
	if _, bytes := o.host.local.Disk.Totals(); bytes != o.sizes() {
		t.Errorf("the books say %d bytes, the disk %d", bytes, o.sizes())
	}
}

func (o *owner) readImage() []byte {
	o.t.Helper()
	f, err := o.cfg.Files.Open(imageName(o.project("p")))
	if err != nil {
		o.t.Fatal(err)
	}
	defer f.Close()
	size, _ := f.Size()
	raw := make([]byte, size)
	if _, err := f.ReadAt(raw, 0); err != nil {
		o.t.Fatal(err)
	}
	return raw
}

func (o *owner) writeImage(raw []byte) {
	o.t.Helper()
	f, err := o.cfg.Files.Create(imageName(o.project("p")))
	if err != nil {
		o.t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt(raw, 0); err != nil {
		o.t.Fatal(err)
	}
}

func (o *owner) sizes() int64 {
	o.t.Helper()
	n, _, err := persist.Size(o.cfg.Files, storeName(o.project("p")))
	if err != nil {
		o.t.Fatal(err)
	}
	return n + int64(len(o.readImage()))
}
