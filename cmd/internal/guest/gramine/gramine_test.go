package gramine

import (
	"context"
	"errors"
	"io/fs"
	"strings"
	"sync"
	"testing"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/graminetest"
)

func TestConcurrentQuotes(t *testing.T) {
	own := launchImage(t, sim.App("a"))
	e := Enclave{Kernel: &graminetest.Device{Enclave: own, Quoted: own}}
	var running sync.WaitGroup
	for i := range byte(16) {
		running.Go(func() {
			if _, err := e.Quote(t.Context(), [64]byte{i}); err != nil {
				t.Error(err)
			}
		})
	}
	running.Wait()
}

func TestQuoteOfAnotherEnclave(t *testing.T) {
	own := launchImage(t, sim.App("a"))
	for name, change := range map[string]func(*sim.Image){
		"code":    func(i *sim.Image) { i.Version = "2" },
		"signer":  func(i *sim.Image) { i.Signer = "host" },
		"product": func(i *sim.Image) { i.ProdID++ },
		"SVN":     func(i *sim.Image) { i.SVN++ },
		"debug":   func(i *sim.Image) { i.Debug = true },
		"TDX":     func(i *sim.Image) { i.Kind = enclave.TDX },
	} {
		other := sim.App("a")
		change(&other)
		e := Enclave{Kernel: &graminetest.Device{Enclave: own, Quoted: launchImage(t, other)}}
		if quote, err := e.Quote(t.Context(), [64]byte{1}); quote != nil || !errors.Is(err, ErrOtherEnclave) {
			t.Errorf("quote that differs in %s: %v, want only ErrOtherEnclave", name, err)
		}
	}
}

// failingTEE is a host without aesmd.
type failingTEE struct{ enclave.TEE }

func (failingTEE) Quote(context.Context, [64]byte) ([]byte, error) { return nil, fs.ErrPermission }

func TestMissingQuotesAreExplained(t *testing.T) {
	own := launchImage(t, sim.App("a"))
	for want, device := range map[string]*graminetest.Device{
		"with gramine-sgx":       {},
		"sgx.remote_attestation": {Enclave: own},
		"aesmd is running":       {Enclave: own, Quoted: failingTEE{}},
		"other report data":      {Enclave: own, Quoted: replayingTEE{own}},
	} {
		if _, err := (Enclave{Kernel: device}).Quote(t.Context(), [64]byte{1}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func launchImage(t *testing.T, image sim.Image) enclave.TEE {
	t.Helper()
	machine, err := sim.NewWorld([32]byte{1}, nil).Machine("m")
	if err != nil {
		t.Fatal(err)
	}
	tee, err := machine.Launch(image)
	if err != nil {
		t.Fatal(err)
	}
	return tee
}

// replayingTEE is a host that returns an earlier quote.
type replayingTEE struct{ enclave.TEE }

func (r replayingTEE) Quote(ctx context.Context, _ [64]byte) ([]byte, error) {
	return r.TEE.Quote(ctx, [64]byte{9})
}
