package sealing

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/statefile"
	"github.com/claviger/claviger/kds/api"
)

// PinFile is the usual name of the pin.
const PinFile = "claviger.json"

const (
	pinVersion = 1 // the newest format that this program reads; see package statefile
	pinAdvice  = "write it with: claviger policy show TEAM/NAME --pin >" + PinFile
)

// Pin is everything that a program trusts. It is also a valid cluster file.
type Pin struct {
	clusterfile.File
	Policy   string `json:"policy"`    // POLICY:<id>
	MinEpoch uint64 `json:"min_epoch"` // nodes of earlier epochs are refused
}

// Marshal returns the content of the pin's file.
func (p *Pin) Marshal() ([]byte, error) {
	raw, err := json.MarshalIndent(p, "", "  ")
	if err != nil {
		return nil, err
	}
	return append(raw, '\n'), nil
}

// ReadPin returns the content of the only file in fsys. The file's name is free, so that build tags can choose between pins.
func ReadPin(fsys fs.FS) ([]byte, error) {
	var names []string
	err := fs.WalkDir(fsys, ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			names = append(names, name)
		}
		return err
	})
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w: the pin: %w", ErrConfig, err)
	case len(names) == 0:
		return nil, fmt.Errorf("%w: the pin is missing: put '//go:embed %s' above its variable, and %s", ErrConfig, PinFile, pinAdvice)
	case len(names) > 1:
		return nil, fmt.Errorf("%w: the pin has %d files, such as %s and %s: embed only %s in its variable",
			ErrConfig, len(names), names[0], names[1], PinFile)
	}
	return fs.ReadFile(fsys, names[0])
}

// ParsePin reads and checks a pin, and makes its policy canonical.
func ParsePin(raw []byte) (*Pin, error) {
	pin, err := decodePin(raw)
	if err != nil {
		return nil, fmt.Errorf("%w: the pin: %w; %s", ErrConfig, err, pinAdvice)
	}
	return pin, nil
}

func decodePin(raw []byte) (*Pin, error) {
	if len(raw) > clusterfile.MaxFile {
		return nil, fmt.Errorf("it has more than %d bytes", clusterfile.MaxFile)
	}
	if len(bytes.TrimSpace(raw)) == 0 { // a shell leaves such a file if the command fails
		return nil, errors.New("it is empty")
	}
	var pin Pin
	if err := statefile.Read(raw, pinVersion, &pin); err != nil {
		return nil, err
	}
	if err := pin.Check(); err != nil {
		return nil, err
	}
	if pin.Policy == "" {
		return nil, errors.New("it names a cluster, but no policy")
	}
	id, err := api.ParseID(strings.TrimPrefix(pin.Policy, "POLICY:"))
	if err != nil || id.IsZero() {
		return nil, fmt.Errorf("its policy is %.80q, but must be an id, as in POLICY:<64 hex digits>", pin.Policy)
	}
	pin.Policy = "POLICY:" + id.String()
	if pin.MinEpoch == 0 {
		return nil, errors.New("it has no min_epoch")
	}
	return &pin, nil
}
