//go:build linux

package guest

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/strictjson"
	"github.com/claviger/claviger/internal/textfile"
)

const (
	recordLabel    = "claviger/key-record/v1"
	maxRecordFile  = 1 << 20 // bytes
	maxRecordDepth = 6
)

// recordFile is the file of the setting record=. It has no secret. The host may be able to write it, so it can only cause a refusal.
type recordFile struct {
	Claviger string              `json:"claviger"` // recordLabel
	Name     string              `json:"name"`
	Record   workloadkeys.Record `json:"record"`
}

const recordExample = "record= needs a file beside the program's data, as in record=/srv/db/key.record"

// setRecord reads the setting record=.
func (w *wanted) setRecord(path string) error {
	switch {
	case w.record != "":
		return errors.New("use only one record= setting")
	case path == "" || path == "-" || strings.HasSuffix(path, "/"):
		return errors.New(recordExample)
	}
	w.record = path
	return nil
}

// readRecord returns the zero record if the key has no record file, or if that does not exist yet.
func (w *wanted) readRecord() (workloadkeys.Record, error) {
	if w.record == "" {
		return workloadkeys.Record{}, nil
	}
	exists, err := checkRecordPath(w.record)
	if err != nil || !exists {
		return workloadkeys.Record{}, err
	}
	raw, err := durable.Read(w.record, maxRecordFile)
	if err != nil {
		return workloadkeys.Record{}, fmt.Errorf("cannot read the key record: %w", err)
	}
	// The path may name a file of the data by mistake, so no message advises removing it.
	file, err := parseRecord(raw)
	if err != nil {
		return workloadkeys.Record{}, fmt.Errorf("the key record %s: %w. Check that record= names the right file. If it does, the file is damaged. Restore it together with the data", w.record, err)
	}
	if file.Name != w.name {
		return workloadkeys.Record{}, fmt.Errorf("the key record %s: it belongs to the key %.80q, and each name needs its own file", w.record, file.Name)
	}
	return file.Record, nil
}

// checkRecordPath reports whether a record file exists, and fails if the path is unfit for one.
func checkRecordPath(path string) (exists bool, _ error) {
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		if _, err := os.Stat(filepath.Dir(path)); err != nil {
			return false, fmt.Errorf("the key record %s has no directory: %w. Mount the data's volume or create the directory before this command starts", path, err)
		}
		return false, nil
	}
	switch {
	case err != nil:
		return false, fmt.Errorf("cannot read the key record: %w", err)
	// Writing would replace the link, and leave the data without a record. Following it would let the owner of the directory, which is
	// often the program's user, choose a file that root writes.
	case info.Mode()&fs.ModeSymlink != 0:
		return false, fmt.Errorf("the key record %s is a symbolic link: set record= to the link's target, beside the data", path)
	case info.IsDir():
		return false, fmt.Errorf("%s is a directory: %s", path, recordExample)
	case !info.Mode().IsRegular():
		return false, fmt.Errorf("%s is not a regular file: %s", path, recordExample)
	}
	return true, nil
}

func parseRecord(raw []byte) (*recordFile, error) {
	text, err := textfile.Text(raw)
	if err != nil {
		return nil, err
	}
	var file recordFile
	if err := strictjson.Decode(text, maxRecordDepth, &file); err != nil {
		return nil, err
	}
	if file.Claviger != recordLabel {
		return nil, errors.New("it is not a key record")
	}
	return &file, nil
}

// writeRecord stores a record if it has changed.
func (w *wanted) writeRecord(before, now *workloadkeys.Record) error {
	if w.record == "" || now.Equal(before) {
		return nil
	}
	raw, err := json.MarshalIndent(recordFile{recordLabel, w.name, *now}, "", "  ")
	if err != nil {
		return fmt.Errorf("encoding the key record: %w", err)
	}
	err = durable.Replace(w.record, append(raw, '\n'), 0o644)
	if errors.Is(err, syscall.EROFS) {
		return fmt.Errorf("writing the key record: %w. Under systemd, add ReadWritePaths=%s to the unit of this command", err, filepath.Dir(w.record))
	}
	if err != nil {
		return fmt.Errorf("writing the key record: %w", err)
	}
	return nil
}
