package fn

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
)

const (
	// seenFile is stored beside deployment.json. It records the latest state of the project's data that calls from this
	// directory have seen, so that a later call can detect a rollback.
	seenFile    = "seen.json"
	maxSeenFile = 16 << 10 // bytes
	acceptFlag  = "accept-older-state-unsafe"
)

// seenState keeps a client's rollback protection in sync with seenFile.
type seenState struct {
	path        string
	content     []byte // the file's content when it was last read or written
	acceptOlder bool   // ignore the file, and accept the host's data however old it is
}

func (m *seenState) registerFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&m.acceptOlder, acceptFlag, false, "accept a rollback of the project's data, and the loss of later writes")
}

// loadInto imports the state from the seenFile in dir into c, unless the file is missing or the user accepts a rollback.
func (m *seenState) loadInto(s *cli.Streams, dir string, c *client.Client) error {
	m.path = filepath.Join(dir, seenFile)
	if _, err := os.Stat(m.path); errors.Is(err, fs.ErrNotExist) || m.acceptOlder {
		return nil
	}
	var err error
	m.content, err = s.ReadFile(m.path, maxSeenFile)
	if err != nil {
		return err
	}
	err = c.ImportState(m.content)
	if errors.Is(err, client.ErrConfig) { // the state belongs to another project than deployment.json now names
		m.content = nil
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot read the last seen state from %s; restore the file, or call once with --%s: %w", m.path, acceptFlag, err)
	}
	return nil
}

// mergeFromFile imports into c any state that other commands have saved in the meantime. It ignores errors.
func (m *seenState) mergeFromFile(c *client.Client) {
	current, err := os.ReadFile(m.path)
	if err != nil || m.acceptOlder {
		return
	}
	if bytes.Equal(current, m.content) || len(current) > maxSeenFile {
		return
	}
	if err := c.ImportState(current); err == nil {
		m.content = current
	}
}

// saveFrom saves the state that c has seen, merged with what other commands have saved in the meantime. A failure is only a
// warning, because the call has already been made.
func (m *seenState) saveFrom(s *cli.Streams, c *client.Client) {
	m.mergeFromFile(c)
	if err := m.writeIfChanged(c); err != nil {
		fmt.Fprintf(s.Err, "%s cannot be written, so the next call will not detect a rollback: %v\n", m.path, err)
	}
}

// writeIfChanged writes the state of c to the file, unless it is unchanged or empty.
func (m *seenState) writeIfChanged(c *client.Client) error {
	raw, err := c.ExportState()
	if err != nil {
		return err
	}
	raw = append(raw, '\n')
	isEmpty := bytes.Contains(raw, []byte(`"states":[]`))
	if bytes.Equal(raw, m.content) || isEmpty {
		return nil
	}
	if err := files.ReplaceBelow(filepath.Dir(m.path), m.path, raw); err != nil {
		return err
	}
	m.content = raw
	return nil
}

// withRollbackAdvice appends a remedy to err if the call failed because the host's data is rolled back.
func (m *seenState) withRollbackAdvice(err error) error {
	if errors.Is(err, client.ErrOlderState) {
		return fmt.Errorf("%w\nNothing ran. The function host's operator must restore the latest data. If it was lost and you accept that, call with --%s",
			err, acceptFlag)
	}
	return err
}
