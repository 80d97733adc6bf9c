package catalog

import (
	"crypto/rand"
	"encoding/json"
	"strings"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/statefile"
)

// InfoFile is a JSON file next to ListFile that follows the rules of package statefile. It exists because ListFile
// cannot be extended: hosts of the first software release drop every record there that is not a project, but they leave
// InfoFile alone. InfoFile can also declare that the directory requires a later software release.
const (
	InfoFile    = ListFile + ".json"
	infoVersion = 1
	maxInfoFile = 16 << 20 // bytes
)

type info struct {
	// Holder distinguishes this directory from those of other hosts in the cluster's list of key holders, which records who
	// needs which key version. It is included in backups.
	Holder string `json:"holder,omitempty"`
}

// readInfo reads InfoFile, and fails if the directory requires a later software release. It also returns the file's bytes,
// which are nil if the file does not exist.
func readInfo(files persist.Files) (i info, raw []byte, err error) {
	raw, err = readFile(files, InfoFile, maxInfoFile)
	if err != nil || raw == nil {
		return i, nil, err
	}
	err = statefile.Read(raw, infoVersion, &i)
	return i, raw, err
}

var holderID = lazyregexp.New(`^[a-z0-9]{1,32}$`)

// Holder returns the name under which approvers see the projects in this directory as a key holder. If there is no name
// yet, it generates one if create is set, and returns "" otherwise.
func (d *Disk) Holder(create bool) (string, error) {
	d.infoMu.Lock()
	defer d.infoMu.Unlock()
	i, raw, err := readInfo(d.files)
	if err != nil {
		return "", err
	}
	if !holderID.MatchString(i.Holder) {
		if !create {
			return "", nil
		}
		i.Holder = strings.ToLower(rand.Text()[:12])
		err = writeHolder(d.files, raw, i.Holder)
	}
	return "functions/files-" + i.Holder, err
}

// writeHolder sets the holder in InfoFile, given the file's previous content. It preserves all other fields, because a
// later software release may have written some.
func writeHolder(files persist.Files, previous []byte, holder string) error {
	fields := map[string]json.RawMessage{}
	_ = json.Unmarshal(previous, &fields) // previous is nil if there is no file yet
	fields["holder"] = json.RawMessage(`"` + holder + `"`)
	raw, err := json.Marshal(fields)
	if err != nil {
		return err
	}
	return replaceFile(files, InfoFile, raw)
}
