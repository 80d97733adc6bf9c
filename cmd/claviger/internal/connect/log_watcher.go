package connect

import (
	"net/http"
	"time"

	"github.com/transparency-dev/formats/witness"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/tiles"
)

const (
	maxWitnessFile = 64 << 10
	// WebTimeout is the timeout of one HTTP request to a witness or to a published log.
	WebTimeout = 20 * time.Second
)

// ReadWitnessPolicy reads a C2SP witness policy from the named file. It returns nil if name is empty.
func ReadWitnessPolicy(s *cli.Streams, name string) (*witness.Group, error) {
	if name == "" {
		return nil, nil
	}
	raw, err := s.ReadText(name, maxWitnessFile)
	if err != nil {
		return nil, err
	}
	group, err := witness.ParsePolicy(raw)
	if err != nil {
		return nil, cli.Usagef("%s: %w. Write lines such as 'witness NAME KEY ADDRESS', and 'quorum NAME' at the end", name, err)
	}
	return &group, nil
}

// NewWatcher returns a watcher for the log that is published in a directory or at a URL. If a file with a witness policy is
// named, the watcher accepts only log heads that those witnesses have cosigned.
func NewWatcher(s *cli.Streams, file *clusterfile.File, log, witnesses string) (*tiles.Watcher, error) {
	place, err := tiles.At(log, &http.Client{Timeout: WebTimeout})
	if err != nil {
		return nil, &cli.UsageError{Err: err}
	}
	group, err := ReadWitnessPolicy(s, witnesses)
	return &tiles.Watcher{ClusterID: file.ClusterID, IdentityKey: file.IdentityKey, Place: place, Witnesses: group}, err
}
