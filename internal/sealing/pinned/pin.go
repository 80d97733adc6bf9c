package pinned

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"time"

	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/sealing"
)

// PinFile is the usual name of the pin.
const PinFile = "claviger.json"

const (
	pinCommand = "write it with: claviger policy show TEAM/NAME --cluster CLUSTER --pin >"
	pinAdvice  = pinCommand + PinFile
)

// PlaceholderSuffix marks a file that ReadPin ignores. It lets a pattern of go:embed match in a clone without a pin.
const PlaceholderSuffix = ".placeholder"

// ReadPin returns the content of the only file in fsys, apart from placeholders. The file's name is free, so that build
// tags can choose between pins.
func ReadPin(fsys fs.FS) ([]byte, error) {
	var names []string
	hasPlaceholder := false
	err := fs.WalkDir(fsys, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil || entry.IsDir():
		case strings.HasSuffix(name, PlaceholderSuffix):
			hasPlaceholder = true
		default:
			names = append(names, name)
		}
		return err
	})
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w: the pin: %w", sealing.ErrConfig, err)
	case len(names) == 0 && hasPlaceholder:
		return nil, fmt.Errorf("%w: the development pin is missing: start 'claviger dev', "+
			"and run 'claviger init seal .' in the program's folder", sealing.ErrConfig)
	case len(names) == 0:
		return nil, fmt.Errorf("%w: the pin is missing: put '//go:embed %s' above its variable, and %s", sealing.ErrConfig, PinFile, pinAdvice)
	case len(names) > 1:
		return nil, fmt.Errorf("%w: the pin has %d files, such as %s and %s: embed only %s in its variable",
			sealing.ErrConfig, len(names), names[0], names[1], PinFile)
	}
	content, err := fs.ReadFile(fsys, names[0])
	if err == nil && len(bytes.TrimSpace(content)) == 0 { // ParsePin cannot name the file
		return nil, fmt.Errorf("%w: the pin: it is empty; %s%s", sealing.ErrConfig, pinCommand, names[0])
	}
	return content, err
}

// ParsePin reads a cluster file that names a policy and an epoch. It is everything that a program trusts.
func ParsePin(raw []byte) (*clusterfile.File, error) {
	pin, err := decodePin(raw)
	if err != nil {
		return nil, fmt.Errorf("%w: the pin: %w; %s", sealing.ErrConfig, err, pinAdvice)
	}
	return pin, nil
}

func decodePin(raw []byte) (*clusterfile.File, error) {
	if len(bytes.TrimSpace(raw)) == 0 { // a shell leaves such a file if the command fails
		return nil, errors.New("it is empty")
	}
	pin, err := clusterfile.Parse(raw)
	switch {
	case err != nil:
		return nil, err
	case pin.Policy == "":
		return nil, errors.New("it names a cluster, but no policy")
	case pin.MinEpoch == 0:
		return nil, errors.New("it has no min_epoch")
	}
	if _, err := sealOfflineOf(pin); err != nil {
		return nil, fmt.Errorf("seal_offline: %w", err)
	}
	return pin, nil
}

func sealOfflineOf(pin *clusterfile.File) (time.Duration, error) {
	d, err := time.ParseDuration(cmp.Or(pin.SealOffline, "0s"))
	if err != nil {
		return 0, err
	}
	const defaultOffline = 0
	return d, sealing.CheckSealOffline(d, defaultOffline)
}
