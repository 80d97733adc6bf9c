package manual

import (
	"context"
	"encoding/hex"
	"os"
	"path/filepath"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/integration/internal/workloadtest"
	"github.com/claviger/claviger/internal/testing/harness"
)

// This file has the workload of TestGuidesLoseNothing that seals data with the Go SDK. guides_test.go has the overview and the terms.

// sealedVolume is the folder with the blobs of the programs that call claviger.Open.
const sealedVolume = "volumes/sealed"

// A guideSealer simulates a program in the guest that calls claviger.Open. It keeps one sealed blob, and requests one key at a fixed
// version.
type guideSealer struct {
	site    *guideSite
	pin     string
	name    string // of its file, and of its key
	version uint64
}

// addSealer adds a guideSealer that uses the policy's newest key version.
func (s *guideScenario) addSealer(name string) {
	s.mustRun("mkdir -p %s", sealedVolume)
	p := &guideSealer{site: s.guideSite, name: name, version: uint64(s.version)}
	p.pin = s.mustRun("claviger policy show %s --pin 2>/dev/null", guidePolicy)
	p.sealData("nothing")
	s.addItem(s.sealers, guideItem{name: "the sealed file " + name, hasRecord: true, read: p.unsealData, write: p.sealData})
}

// resealBlobs does what the rotation guide asks for sealed blobs.
func (s *guideScenario) resealBlobs() {
	for _, item := range s.sealers.items {
		if s.checkItem(item) {
			s.oracle.recordWrite(item.name, item.write("sealed again"))
		}
	}
}

// withKeys simulates one run of the program: it opens the keys, and calls work with them and the path of the blob.
func (p *guideSealer) withKeys(work func(ctx context.Context, keys *claviger.Keys, file string) error) error {
	ctx, cancel := context.WithTimeout(p.site.t.Context(), harness.Timeout)
	defer cancel()
	keys, err := workloadtest.OpenKeys(ctx, p.pin, "orders", map[string]string{
		"CLAVIGER_SIM":      filepath.Join(p.site.dir, "hardware", "world.json"),
		"CLAVIGER_MACHINE":  "guest",
		"CLAVIGER_SIM_KIND": "tdx",
	})
	if err != nil {
		return err
	}
	defer keys.Close()
	return work(ctx, keys, filepath.Join(p.site.dir, sealedVolume, p.name))
}

func (p *guideSealer) sealData(data string) (acknowledged string) {
	err := p.withKeys(func(ctx context.Context, keys *claviger.Keys, file string) error {
		blob, err := keys.Seal(ctx, []byte(data), nil)
		if err != nil {
			return err
		}
		return os.WriteFile(file, blob, 0o600)
	})
	if err != nil {
		p.site.t.Fatalf("sealing %s: %v", p.name, err)
	}
	return data
}

func (p *guideSealer) unsealData() (got guideReading, _ guideOutput) {
	err := p.withKeys(func(ctx context.Context, keys *claviger.Keys, file string) error {
		blob, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		data, err := keys.Unseal(ctx, blob, nil)
		if err != nil {
			return err
		}
		key, err := keys.Key(ctx, p.name, p.version)
		got = guideReading{data: string(data), key: hex.EncodeToString(key)}
		return err
	})
	if err != nil {
		p.site.addToTranscript("The program of the sealed file %s says: %v", p.name, err)
		return got, guideOutput{command: "orders", text: err.Error() + "\n", failed: true}
	}
	return got, guideOutput{}
}
