package audittrail

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

const (
	cursorFormat = "claviger/audit-cursor/v1"
	maxStateFile = 1 << 20 // bytes of a cursor or a grant
)

// cursor says what has been printed. It contains no names.
type cursor struct {
	Format  string                `json:"format"`
	Trail   api.AuditCursor       `json:"trail,omitzero"`
	Nodes   map[string]nodeCursor `json:"nodes,omitempty"` // by slot
	History historyCursor         `json:"history,omitzero"`

	file  string // empty without --cursor
	saved []byte // the file's content
}

// loadCursor reads a cursor. Without a file, or with an empty one, the cursor is at the start of the trail.
func loadCursor(s *cli.Streams, name string) (*cursor, error) {
	c := &cursor{Format: cursorFormat, file: name}
	if name == "" {
		return c, nil
	}
	if _, err := os.Stat(name); errors.Is(err, fs.ErrNotExist) {
		return c, c.save(s) // fail before any output if the file cannot be written
	}
	raw, err := s.ReadText(name, maxStateFile)
	if err != nil || len(raw) == 0 {
		return c, err
	}
	if err := decodeFile(raw, cursorFormat, c); err != nil {
		return nil, cli.Usagef("%s is not a cursor of 'claviger audit': %w\n%s", name, err, newCursorAdvice)
	}
	c.saved = raw
	return c, nil
}

const newCursorAdvice = "To read the trail from its start, pass --cursor with a new file"

// save writes the cursor, after the lines before it have reached the disk.
func (c *cursor) save(s *cli.Streams) error {
	raw, err := json.Marshal(c)
	if err != nil {
		return err
	}
	raw = append(raw, '\n')
	if c.file == "" || bytes.Equal(raw, c.saved) {
		return nil
	}
	if err := s.SyncOutput(); err != nil {
		return err
	}
	if err := files.Replace(c.file, raw); err != nil {
		return err
	}
	c.saved = raw
	return nil
}

// decodeFile decodes a JSON object whose member "format" must have the given value.
func decodeFile(raw []byte, format string, into any) error {
	var header struct {
		Format string `json:"format"`
	}
	if err := json.Unmarshal(raw, &header); err != nil {
		return fmt.Errorf("it is not a JSON object: %w", err)
	}
	if header.Format != format {
		return fmt.Errorf("its format is %.60q, and this version reads %q", header.Format, format)
	}
	return api.DecodeJSON(raw, maxStateFile, into)
}
