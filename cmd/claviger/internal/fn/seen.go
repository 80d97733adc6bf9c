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

// seenFile lies beside deployment.json. It says which state of the project's data the calls from here have seen last.
const (
	seenFile    = "seen.json"
	maxSeenFile = 16 << 10 // bytes
	acceptFlag  = "accept-older-state-unsafe"
)

// fnSeen is what a command knows of the project's data from the calls before it.
type fnSeen struct {
	name   string
	before []byte
	accept bool // the data as it is, however old
}

func (m *fnSeen) register(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&m.accept, acceptFlag, false, "accept a rollback of the project's data, and the loss of later writes")
}

// recall shows a client what was seen.
func (m *fnSeen) recall(s *cli.Streams, dir string, c *client.Client) error {
	m.name = filepath.Join(dir, seenFile)
	if _, err := os.Stat(m.name); errors.Is(err, fs.ErrNotExist) || m.accept {
		return nil
	}
	var err error
	if m.before, err = s.ReadFile(m.name, maxSeenFile); err != nil {
		return err
	}
	err = c.ImportState(m.before)
	if errors.Is(err, client.ErrConfig) { // deployment.json is of another project by now
		m.before = nil
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot read the last seen state from %s; restore the file, or call once with --%s: %w", m.name, acceptFlag, err)
	}
	return nil
}

// merge shows a client what other commands have written down meanwhile.
func (m *fnSeen) merge(c *client.Client) {
	if now, err := os.ReadFile(m.name); err == nil && !m.accept && !bytes.Equal(now, m.before) && len(now) <= maxSeenFile && c.ImportState(now) == nil {
		m.before = now
	}
}

// keep writes down what a client has seen, beside what other commands have meanwhile. The call has happened whatever becomes of it.
func (m *fnSeen) keep(s *cli.Streams, c *client.Client) {
	m.merge(c)
	raw, err := c.ExportState()
	if raw = append(raw, '\n'); err == nil && !bytes.Equal(raw, m.before) && !bytes.Contains(raw, []byte(`"states":[]`)) {
		if err = files.ReplaceBelow(filepath.Dir(m.name), m.name, raw); err == nil {
			m.before = raw
		}
	}
	if err != nil {
		fmt.Fprintf(s.Err, "%s cannot be written, so the next call will not detect a rollback: %v\n", m.name, err)
	}
}

// explain says what a caller can do about older data.
func (m *fnSeen) explain(err error) error {
	switch {
	case errors.Is(err, client.ErrOlderState):
		return fmt.Errorf("%w\nNothing ran. The function host's operator must restore the latest data. If it was lost and you accept that, call with --%s",
			err, acceptFlag)
	case errors.Is(err, client.ErrOutdated) && m.before != nil:
		return fmt.Errorf("%w\nA newer runtime has answered before, and this older one cannot prove that its data is current. To trust it anyway, call with --%s", err, acceptFlag)
	}
	return err
}
