package snapshot

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/kds/api"
)

// RecordsFile is the file in the operators' folder that lists the snapshots taken so far. Each line has a SHA-256 and a time
// in RFC 3339, which noQuorumMark and a position may follow. Readers ignore fields that they do not know.
const RecordsFile = "snapshot-hashes.txt"

const noQuorumMark = "no-quorum"

// positionFormat is the field with a record's Epoch, Index and Sequence.
const positionFormat = "at=%d/%d/%d"

// maxRecords is enough for more than a year of hourly snapshots. An older snapshot needs its SHA-256 on the command line.
const maxRecords = 10_000

// Record is a line of RecordsFile.
type Record struct {
	SHA256   api.ID
	Taken    time.Time
	NoQuorum bool // the snapshot may lack changes from before that time
	Position      // zero in a record that release 0.11.0 has written or rewritten
}

// parseOptionalFields adds the fields after the time to r.
func (r *Record) parseOptionalFields(fields []string) {
	for _, field := range fields {
		parsed := *r
		if _, err := fmt.Sscanf(field, positionFormat, &parsed.Epoch, &parsed.Index, &parsed.Sequence); err == nil {
			*r = parsed
		} else if field == noQuorumMark {
			r.NoQuorum = true
		}
	}
}

// ReadRecords returns the records of a folder, oldest first. It skips the conflict markers and the repeated lines that a
// merge can leave.
func ReadRecords(dir string) ([]Record, error) {
	raw, err := manageapi.Folder(dir).Read(RecordsFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	text, err := textfile.Text(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", RecordsFile, err)
	}
	var records []Record
	indexOf := map[api.ID]int{}
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line)
		if len(fields) < 2 {
			continue
		}
		sum, sumErr := api.ParseID(strings.ToLower(fields[0]))
		taken, timeErr := time.Parse(time.RFC3339, fields[1])
		if sumErr != nil || timeErr != nil {
			continue
		}
		if _, seen := indexOf[sum]; !seen {
			indexOf[sum] = len(records)
			records = append(records, Record{SHA256: sum, Taken: taken})
		}
		records[indexOf[sum]].parseOptionalFields(fields[2:]) // of repeated lines, only one may have the position
	}
	slices.SortStableFunc(records, func(a, b Record) int { return a.Taken.Compare(b.Taken) })
	return records, nil
}

// AddRecord records a snapshot in a folder.
func AddRecord(dir string, added Record) error {
	records, err := ReadRecords(dir)
	if err != nil {
		return err
	}
	records = append(records, added)
	var text []byte
	for _, r := range records[max(0, len(records)-maxRecords):] {
		text = fmt.Appendf(text, "%s %s", r.SHA256, r.Taken.UTC().Format(time.RFC3339))
		if r.NoQuorum {
			text = append(text, " "+noQuorumMark...)
		}
		if r.Epoch > 0 {
			text = fmt.Appendf(text, " "+positionFormat, r.Epoch, r.Index, r.Sequence)
		}
		text = append(text, '\n')
	}
	if err := clusterspec.WriteGitAttributes(dir); err != nil {
		return err
	}
	return clusterfolder.Write(dir, RecordsFile, text)
}
