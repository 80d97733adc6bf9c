package wire

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/enclave/functions/internal/allowlist"
)

// MaxSettings bounds encoded settings, in bytes.
const MaxSettings = 16 << 10

// Settings are signed by the owner together with the code. A deployment from the first software release has the zero Settings.
type Settings struct {
	// Data says which code can read the stored data; see the constants.
	Data string
	// Continues lists the code versions whose data this code inherits. Each of them must have released its data to this code with
	// kv.release. The zero CodeHash means the data that all code of the project shares, which needs no kv.release.
	Continues []CodeHash
	// Discards lists the code versions whose data is to be deleted. Until then, that data uses storage. The zero CodeHash has
	// the same meaning as in Continues.
	Discards []CodeHash
	// Fetch lists the origins that functions may call, as egress.ParseList reads them.
	Fetch []string
	// Limits replace DefaultLimits for this project.
	Limits Limits
	// Logs is empty if a call's log goes only to the caller named Developer. With LogsOwner the owner can read it, if the caller agrees;
	// see Target.TellOwner.
	Logs string
	// Schedules are the calls that the runtime makes by itself. The owner reads their outcomes.
	Schedules []Schedule
	// Callers lists the allowed callers. If it is empty, everybody may call.
	Callers []Caller

	// webAssembly is set whenever the code is a WebAssembly module, so that the owner's signature covers that fact. A host without
	// support for modules then refuses the deployment as too new, even if it finds the deployment in its store.
	webAssembly bool
}

// LogsOwner is a value of Settings.Logs.
const LogsOwner = "owner"

// Values of Settings.Data.
const (
	DataProject = "project" // all code that the owner deploys shares the same data; an empty Data means the same
	DataCode    = "code"    // each code hash has data of its own
	DataSealed  = "sealed"  // like DataCode, and the project is immutable: it never accepts other code
	DataNone    = "none"    // functions store nothing, so any function host can serve the project
)

// settingsDocument is the canonical encoding of Settings: JSON without spaces, with the members in this order, with sorted
// lists, and without zero values.
type settingsDocument struct {
	Data      string             `json:"data,omitempty"`
	Continues []string           `json:"continues,omitempty"`
	Discards  []string           `json:"discards,omitempty"`
	Fetch     []string           `json:"fetch,omitempty"`
	Limits    limitsDocument     `json:"limits,omitzero"`
	Logs      string             `json:"logs,omitempty"`
	Schedules []scheduleDocument `json:"schedules,omitempty"`
	Callers   []callerDocument   `json:"callers,omitempty"`

	WebAssembly bool `json:"webassembly,omitempty"`
}

// Encode returns the bytes that the owner signs. They are empty for the zero Settings.
func (s Settings) Encode() ([]byte, error) {
	if err := s.check(); err != nil {
		return nil, err
	}
	list, err := allowlist.Parse(s.Fetch)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	doc := settingsDocument{
		Data:        s.Data,
		Continues:   formatVersions(s.Continues),
		Discards:    formatVersions(s.Discards),
		Fetch:       list.Strings(),
		Limits:      s.Limits.toDocument(),
		Logs:        s.Logs,
		Schedules:   scheduleDocuments(s.Schedules),
		Callers:     callerDocuments(s.Callers),
		WebAssembly: s.webAssembly,
	}
	slices.Sort(doc.Fetch)
	doc.Fetch = slices.Compact(doc.Fetch)

	var out bytes.Buffer
	e := json.NewEncoder(&out)
	e.SetEscapeHTML(false)
	if err := e.Encode(doc); err != nil {
		return nil, err
	}
	raw := bytes.TrimSpace(out.Bytes())
	if string(raw) == "{}" {
		return nil, nil
	}
	if len(raw) > MaxSettings {
		return nil, fmt.Errorf("%w: settings can have at most %d bytes, not %d", ErrTooLarge, MaxSettings, len(raw))
	}
	return raw, nil
}

// Promised ranks a value of Settings.Data by the strength of its guarantee: 0 for DataCode, 1 for DataSealed, and -1 for all
// others. A higher rank includes the guarantees of the lower ones.
func Promised(data string) int { return slices.Index([]string{DataCode, DataSealed}, data) }

// OwnData reports whether each version of the code has data of its own, that is, whether s.Data is DataCode or DataSealed.
func OwnData(s *Settings) bool { return Promised(s.Data) >= 0 }

// sharedDataName represents the zero CodeHash in encoded settings.
const sharedDataName = "project"

func formatVersions(list []CodeHash) (texts []string) {
	for _, h := range list {
		if h == (CodeHash{}) {
			texts = append(texts, sharedDataName)
			continue
		}
		texts = append(texts, h.String())
	}
	slices.Sort(texts)
	return slices.Compact(texts)
}

func parseVersions(texts []string) (list []CodeHash, err error) {
	for _, text := range texts {
		var h CodeHash
		if text != sharedDataName {
			if h, err = ParseCodeHash(text); err != nil {
				return nil, err
			}
		}
		list = append(list, h)
	}
	return list, nil
}

// errUnknownSetting means that the settings have a member that this build does not know.
var errUnknownSetting = errors.New("functions: unknown setting")

// ParseSettings is the strict inverse of Encode.
func ParseSettings(raw []byte) (Settings, error) {
	if len(raw) == 0 {
		return Settings{}, nil
	}
	if len(raw) > MaxSettings {
		return Settings{}, fmt.Errorf("%w: settings can have at most %d bytes, not %d", ErrTooLarge, MaxSettings, len(raw))
	}
	var doc settingsDocument
	d := json.NewDecoder(bytes.NewReader(raw))
	d.DisallowUnknownFields()
	if err := d.Decode(&doc); err != nil {
		if name, unknown := strings.CutPrefix(err.Error(), "json: unknown field "); unknown {
			return Settings{}, fmt.Errorf("%w: %w: %s", ErrFormat, errUnknownSetting, name)
		}
		return Settings{}, fmt.Errorf("%w: the settings: %w", ErrFormat, err)
	}

	s := Settings{Data: doc.Data, Fetch: doc.Fetch, Limits: doc.Limits.toLimits(), Logs: doc.Logs, webAssembly: doc.WebAssembly}
	for _, d := range doc.Schedules {
		s.Schedules = append(s.Schedules, d.toSchedule())
	}
	for _, d := range doc.Callers {
		c, err := d.toCaller()
		if err != nil {
			return Settings{}, err
		}
		s.Callers = append(s.Callers, c)
	}
	var err error
	s.Continues, err = parseVersions(doc.Continues)
	if err != nil {
		return Settings{}, err
	}
	s.Discards, err = parseVersions(doc.Discards)
	if err != nil {
		return Settings{}, err
	}

	canonical, err := s.Encode()
	if err != nil {
		return Settings{}, err
	}
	if !bytes.Equal(canonical, raw) {
		return Settings{}, fmt.Errorf("%w: the settings are not in their canonical encoding", ErrFormat)
	}
	return s, nil
}

// check refuses settings that are invalid with any code.
func (s *Settings) check() error {
	switch s.Data {
	case "", DataProject, DataCode, DataSealed:
	case DataNone:
		if len(s.Schedules) > 0 {
			return fmt.Errorf("%w: schedules need storage to record their last run, so they cannot be used with data: none", ErrFormat)
		}
	default:
		return fmt.Errorf("%w: data is %.40q: write project, code, sealed or none", ErrFormat, s.Data)
	}
	if len(s.Continues) > 0 && !OwnData(s) {
		return fmt.Errorf("%w: continues requires data: code or data: sealed; shared project data is kept without it", ErrFormat)
	}
	if s.Logs != "" && s.Logs != LogsOwner {
		return fmt.Errorf("%w: logs is %.40q: write owner, or leave it out", ErrFormat, s.Logs)
	}
	if len(s.Schedules) > MaxSchedules {
		return fmt.Errorf("%w: a project can have at most %d schedules", ErrFormat, MaxSchedules)
	}
	for i := range s.Schedules {
		if err := s.Schedules[i].check(); err != nil {
			return err
		}
	}
	if err := checkCallers(s.Callers); err != nil {
		return err
	}
	return CheckLimits(s.Limits)
}

// checkForCode refuses settings that are invalid with this code.
func (s *Settings) checkForCode(code CodeHash) error {
	var usedData CodeHash // the zero hash means the shared data
	if OwnData(s) {
		usedData = code
	}
	if slices.Contains(s.Discards, usedData) {
		return fmt.Errorf("%w: discards must not list the code that is being deployed", ErrFormat)
	}
	if slices.Contains(s.Continues, code) {
		return fmt.Errorf("%w: continues must not list the code that is being deployed", ErrFormat)
	}
	return nil
}
