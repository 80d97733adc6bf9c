package catalog

import (
	"crypto/rand"
	"encoding/json"
	"regexp"
	"strings"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/statefile"
)

// InfoFile is a JSON file beside ListFile, by the rules of package statefile. ListFile cannot get more fields, because hosts of the first release
// drop each record that is no project. They leave InfoFile alone. It can demand a later program.
const (
	InfoFile    = ListFile + ".json"
	infoVersion = 1
	maxInfoFile = 16 << 20 // bytes
)

type info struct {
	// Holder tells these files from those of other hosts, in the cluster's list of who needs which version of the keys. Backups have it.
	Holder string `json:"holder,omitempty"`
}

// readInfo refuses files that only a later program can keep. Raw is nil if there is no file.
func readInfo(files persist.Files) (i info, raw []byte, err error) {
	if raw, err = readFile(files, InfoFile, maxInfoFile); err != nil || raw == nil {
		return i, nil, err
	}
	err = statefile.Read(raw, infoVersion, &i)
	return i, raw, err
}

var holderID = regexp.MustCompile(`^[a-z0-9]{1,32}$`)

// Holder returns the name that approvers see for the projects in these files. Without create, it is empty if there is none yet.
func (d *Disk) Holder(create bool) (string, error) {
	d.naming.Lock()
	defer d.naming.Unlock()
	i, raw, err := readInfo(d.files)
	if err != nil || (!holderID.MatchString(i.Holder) && !create) {
		return "", err
	}
	if !holderID.MatchString(i.Holder) {
		i.Holder = strings.ToLower(rand.Text()[:12])
		fields := map[string]json.RawMessage{}
		_ = json.Unmarshal(raw, &fields) // a later program may have written more
		fields["holder"] = json.RawMessage(`"` + i.Holder + `"`)
		if raw, err = json.Marshal(fields); err == nil {
			err = replaceFile(d.files, InfoFile, raw)
		}
	}
	return "functions/files-" + i.Holder, err
}
