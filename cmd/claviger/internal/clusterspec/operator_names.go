package clusterspec

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/kds/api"
)

// OperatorNamesFile has a public key and a name on each line. The cluster knows its operators only by their keys, and nobody signs
// these names. So show a name only beside its key, and never accept one as input. The names are not in cluster.yaml, because
// earlier releases refuse unknown keys there.
const OperatorNamesFile = "operator-names.txt"

const maxOperatorNamesFile = 64 << 10 // bytes

// FormatOperatorNames returns the content of OperatorNamesFile. It names each key after the file that it was read from.
func FormatOperatorNames(keys, files []string) string {
	text := "# Each line has an operator's public key and a name, which 'claviger console' shows. This file grants nothing.\n"
	for i, key := range keys {
		name := strings.TrimSuffix(filepath.Base(files[i]), filepath.Ext(files[i]))
		text += key + " " + cli.OneLine(name) + "\n"
	}
	return text
}

// ReadOperatorNames returns the names in a cluster folder, by public key in hex. A folder may have none.
func ReadOperatorNames(dir string) (map[string]string, error) {
	file := filepath.Join(dir, OperatorNamesFile)
	raw, err := durable.Read(file, maxOperatorNamesFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	text, err := textfile.Text(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	names := map[string]string{}
	for i, line := range strings.Split(string(text), "\n") {
		words := strings.Fields(line)
		if len(words) == 0 || strings.HasPrefix(words[0], "#") {
			continue
		}
		key, err := api.ParseID(strings.ToLower(words[0]))
		if err != nil {
			return nil, fmt.Errorf("%s, line %d: write an operator's public key of 64 hex digits, and then the name", file, i+1)
		}
		names[key.String()] = cli.OneLine(strings.Join(words[1:], " "))
	}
	return names, nil
}
