package logserver

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/internal/container/logapi"
)

// launcherIdentifier marks the reports of a launcher. What its container prints has the unit's name as its identifier.
const launcherIdentifier = "claviger-system"

const unitSuffix = ".service"

// matchesFor returns journalctl's arguments that select a query's services. They come from the manifest, and never from the request.
func (s *server) matchesFor(query logapi.Query) ([]string, error) {
	if query.System {
		return nil, nil
	}
	var names, fromUnits, aboutUnits, identifiers []string
	for _, service := range s.Application.Services {
		names = append(names, service.Name)
		if len(query.Services) == 0 || slices.Contains(query.Services, service.Name) {
			fromUnits = append(fromUnits, "_SYSTEMD_UNIT="+service.Unit())
			aboutUnits = append(aboutUnits, "UNIT="+service.Unit())
			identifiers = append(identifiers, "SYSLOG_IDENTIFIER="+strings.TrimSuffix(service.Unit(), unitSuffix))
		}
	}
	for _, name := range query.Services {
		if !slices.Contains(names, name) {
			return nil, fmt.Errorf("there is no service %.60q; the services are %s", name, strings.Join(names, ", "))
		}
	}
	// If journald is behind, a launcher may have ended before its unit is looked up. Its output then has only the identifier.
	return slices.Concat(
		fromUnits,
		[]string{"+", "_UID=0"}, aboutUnits,
		[]string{"+", "_UID=0", "_TRANSPORT=stdout"}, identifiers,
	), nil
}

// journalOptions does not combine --since with --lines, because some versions of journalctl then print the oldest lines.
func journalOptions(query logapi.Query, oldest time.Time) []string {
	options := []string{"--quiet", "--no-pager", "--all", "--output=json", "--output-fields=MESSAGE,SYSLOG_IDENTIFIER,UNIT,_SYSTEMD_UNIT,_TRANSPORT,_UID"}
	if query.Follow {
		options = append(options, "--follow")
	}
	if query.Tail != logapi.AllEntries {
		return append(options, fmt.Sprint("--lines=", query.Tail))
	}
	if oldest.Unix() > 0 {
		options = append(options, fmt.Sprint("--since=@", oldest.Unix()))
	}
	return append(options, "--no-tail")
}

// readJournal passes entries to use. If use blocks, only this journalctl waits, because it reads the journal's files.
func (s *server) readJournal(ctx context.Context, query logapi.Query, matches []string, use func(logapi.Entry) error) error {
	var oldest time.Time
	if query.Since > 0 {
		oldest = time.Now().Add(-query.Since)
	}
	ctx, kill := context.WithCancel(ctx)
	defer kill()
	journalctl := s.Command(ctx, "journalctl", append(journalOptions(query, oldest), matches...)...)
	var complaint strings.Builder
	journalctl.Stderr = &complaint
	output, err := journalctl.StdoutPipe()
	if err != nil {
		return err
	}
	if err := journalctl.Start(); err != nil {
		return err
	}
	if err := s.decodeEntries(output, oldest, use); err != nil {
		kill()
		_ = journalctl.Wait() // reports only that it was killed
		return err
	}
	if err := journalctl.Wait(); err != nil {
		return fmt.Errorf("journalctl: %w: %s", err, strings.TrimSpace(complaint.String()))
	}
	return nil
}

func (s *server) decodeEntries(output io.Reader, oldest time.Time, use func(logapi.Entry) error) error {
	serviceOfUnit := map[journalField]string{}
	for _, service := range s.Application.Services {
		serviceOfUnit[journalField(service.Unit())] = service.Name
	}
	lines := bufio.NewReaderSize(output, logapi.MaxLine)
	for {
		record, err := readRecord(lines)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		entry := record.toEntry(serviceOfUnit)
		if entry.Time.Before(oldest) {
			continue
		}
		if err := use(entry); err != nil {
			return err
		}
	}
}

// journalRecord is a line of 'journalctl --output=json'. The journal itself sets the fields that begin with an underscore.
type journalRecord struct {
	Microseconds int64        `json:"__REALTIME_TIMESTAMP,string"`
	Message      journalField `json:"MESSAGE"`
	Identifier   journalField `json:"SYSLOG_IDENTIFIER"`
	AboutUnit    journalField `json:"UNIT"`
	FromUnit     journalField `json:"_SYSTEMD_UNIT"`
	Transport    journalField `json:"_TRANSPORT"`
	UID          journalField `json:"_UID"`
}

// readRecord replaces a record that is too long or malformed with a notice, so that it cannot hide the following ones.
func readRecord(lines *bufio.Reader) (journalRecord, error) {
	line, err := lines.ReadSlice('\n')
	for errors.Is(err, bufio.ErrBufferFull) {
		line = nil
		_, err = lines.ReadSlice('\n')
	}
	if err != nil {
		return journalRecord{}, err
	}
	var record journalRecord
	if json.Unmarshal(line, &record) != nil {
		return journalRecord{Microseconds: time.Now().UnixMicro(), Message: "(an entry is too long or malformed, and was left out)"}, nil
	}
	return record, nil
}

func (r journalRecord) toEntry(serviceOfUnit map[journalField]string) logapi.Entry {
	entry := logapi.Entry{Time: time.UnixMicro(r.Microseconds).UTC(), Text: string(r.Message)}
	if len(entry.Text) > logapi.MaxText {
		entry.Text = entry.Text[:logapi.MaxText-len("…")] + "…"
	}
	if r.FromUnit == "" && r.Transport == "stdout" && r.UID == "0" && serviceOfUnit[r.Identifier+unitSuffix] != "" {
		r.FromUnit = r.Identifier + unitSuffix // systemd has chosen this identifier, and the container cannot change it
	}
	switch {
	case serviceOfUnit[r.FromUnit] != "":
		entry.Source = serviceOfUnit[r.FromUnit]
		entry.Event = r.Transport != "stdout" // a container has only a pipe, and cannot reach the journal's sockets
	case serviceOfUnit[r.AboutUnit] != "" && r.UID == "0":
		entry.Source = serviceOfUnit[r.AboutUnit]
		entry.Event = true
	default:
		entry.Source = fmt.Sprintf("%.255s", cmp.Or(r.FromUnit, r.Identifier, "journal"))
	}
	return entry
}

// journalField is the value of a field. journalctl prints it as an array of numbers if it has control characters or is not UTF-8.
type journalField string

func (f *journalField) UnmarshalJSON(raw []byte) error {
	if raw[0] != '[' {
		return json.Unmarshal(raw, (*string)(f))
	}
	var value []byte
	err := json.Unmarshal(raw, &value)
	*f = journalField(value)
	return err
}
