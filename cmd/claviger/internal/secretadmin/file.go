package secretadmin

import (
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// ReadFile reads a value as 'claviger secret put' does: with --env-file if format is api.SecretFields, and otherwise with --raw --file.
// Its warnings never quote the value.
func ReadFile(s *cli.Streams, file, format string) (content []byte, warnings []string, err error) {
	read := readBytes
	if format == api.SecretFields {
		read = readFields
	}
	v, err := read(s, file)
	if err != nil {
		return nil, nil, err
	}
	return v.bytes, v.notes, nil
}
