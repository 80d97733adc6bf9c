package functions

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"regexp"
	"strings"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/stored"
)

// The annex of the catalogue is where more can be kept of projects than that they
// are there: a JSON file by the rules of package stored. The catalogue cannot grow,
// because hosts of the first release drop every record that is not the id of a
// project with files. They leave the annex alone. Projects that came or went with
// them are not in it, or still are.
//
// An annex can demand a later program.
const (
	annex        = catalogue + ".json"
	annexVersion = 1
	maxAnnex     = 16 << 20 // bytes
)

// annexFields is what this program knows of the annex.
type annexFields struct {
	// Holder tells these files from those of other hosts, in the cluster's list of who needs which version of the keys. Backups have it.
	Holder string `json:"holder,omitempty"`
}

// readAnnex refuses files that only a later program can keep. Raw is nil if there is no annex.
func readAnnex(files persist.Files) (a annexFields, raw []byte, err error) {
	if raw, err = readFile(files, annex, maxAnnex); err != nil || raw == nil {
		return a, nil, err
	}
	err = stored.Read(raw, annexVersion, &a)
	return a, raw, err
}

var holderID = regexp.MustCompile(`^[a-z0-9]{1,32}$`)

// filesHolder returns the name that approvers see for the projects in these files. Without create it is empty if there is none yet.
func filesHolder(files persist.Files, create bool) (string, error) {
	a, raw, err := readAnnex(files)
	if err != nil || !holderID.MatchString(a.Holder) && !create {
		return "", err
	}
	if !holderID.MatchString(a.Holder) {
		a.Holder = strings.ToLower(rand.Text()[:12])
		fields := map[string]json.RawMessage{}
		_ = json.Unmarshal(raw, &fields) // a later program may have written more
		fields["holder"] = json.RawMessage(`"` + a.Holder + `"`)
		if raw, err = json.Marshal(fields); err == nil {
			err = replaceFile(files, annex, raw)
		}
	}
	return "functions/files-" + a.Holder, err
}

// readFile returns a small file, or nil if there is none.
func readFile(files persist.Files, name string, most int64) ([]byte, error) {
	f, err := files.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	if size > most {
		return nil, fmt.Errorf("%w: %s has %d bytes", ErrFormat, name, size)
	}
	raw := make([]byte, size)
	if _, err := f.ReadAt(raw, 0); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	return raw, nil
}

// replaceFile writes a small file. A crash leaves the old one or the new one.
func replaceFile(files persist.Files, name string, content []byte) error {
	f, err := files.Create(name + ".new")
	if err != nil {
		return err
	}
	_, err = f.WriteAt(content, 0)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return errors.Join(files.Rename(name+".new", name), files.Sync())
}
