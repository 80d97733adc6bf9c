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
	"github.com/claviger/claviger/internal/strictjson"
	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

const (
	recordLabel    = "claviger/key-record/v1"
	maxRecordFile  = 1 << 20 // bytes
	maxRecordDepth = 6
)

// recordFile is the content of the key record, the file that record= names. It says which key version the program's data uses, and
// contains no secret. The host may be able to write the file, so its content is only ever a reason to refuse a key.
type recordFile struct {
	Claviger string              `json:"claviger"` // recordLabel
	Name     string              `json:"name"`
	Record   workloadkeys.Record `json:"record"`
}

const recordExample = "record= needs a file beside the program's data, as in record=/srv/db/key.record"

// setRecord parses the setting record=.
func (spec *keySpec) setRecord(path string) error {
	switch {
	case spec.record != "":
		return errors.New("use only one record= setting")
	case path == "" || path == "-" || strings.HasSuffix(path, "/"):
		return errors.New(recordExample)
	}
	spec.record = path
	return nil
}

// readRecord reads the key record. It returns the zero record if the key has no record= setting, or if the file does not exist yet.
func (spec *keySpec) readRecord() (workloadkeys.Record, error) {
	if spec.record == "" {
		return workloadkeys.Record{}, nil
	}
	exists, err := checkRecordPath(spec.record)
	if err != nil || !exists {
		return workloadkeys.Record{}, err
	}
	raw, err := durable.Read(spec.record, maxRecordFile)
	if err != nil {
		return workloadkeys.Record{}, fmt.Errorf("cannot read the key record: %w", err)
	}
	// The path may name one of the program's data files by mistake, so no message suggests removing the file.
	file, err := parseRecord(raw)
	if err != nil {
		return workloadkeys.Record{}, fmt.Errorf(
			"the key record %s: %w. Check that record= names the right file. If it does, the file is damaged. Restore it together with the data",
			spec.record, err)
	}
	if file.Name != spec.name {
		return workloadkeys.Record{}, fmt.Errorf("the key record %s: it belongs to the key %.80q, and each name needs its own file", spec.record, file.Name)
	}
	return file.Record, nil
}

// checkRecordPath reports whether a record file exists. It fails if the path cannot be used for one.
func checkRecordPath(path string) (exists bool, _ error) {
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		if _, err := os.Stat(filepath.Dir(path)); err != nil {
			return false, fmt.Errorf("the key record %s has no directory: %w. Mount the data's volume or create the directory before this command starts",
				path, err)
		}
		return false, nil
	}
	switch {
	case err != nil:
		return false, fmt.Errorf("cannot read the key record: %w", err)
	case info.Mode()&fs.ModeSymlink != 0:
		// Writing would replace the link, and leave the data without a record. Following the link would let the directory's owner,
		// which is often the program's user, choose a file for root to overwrite.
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
func (spec *keySpec) writeRecord(before, updated *workloadkeys.Record) error {
	if spec.record == "" || updated.Equal(before) {
		return nil
	}
	raw, err := json.MarshalIndent(recordFile{Claviger: recordLabel, Name: spec.name, Record: *updated}, "", "  ")
	if err != nil {
		return fmt.Errorf("encoding the key record: %w", err)
	}
	err = durable.Replace(spec.record, append(raw, '\n'), 0o644)
	if errors.Is(err, syscall.EROFS) {
		return fmt.Errorf("writing the key record: %w. Under systemd, add ReadWritePaths=%s to the unit of this command", err, filepath.Dir(spec.record))
	}
	if err != nil {
		return fmt.Errorf("writing the key record: %w", err)
	}
	return nil
}
