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

// Settings are signed by the owner together with the code. A deployment of the first release has the zero Settings.
type Settings struct {
	// Data says which code can read the stored data; see the constants.
	Data string
	// Continues names code whose data this code takes over, as far as that code has
	// released it to this one with kv.release. The zero CodeHash stands for the data
	// that all code of the project shares, which needs no release.
	Continues []CodeHash
	// Discards names code whose data is deleted: it takes room until then. The zero
	// CodeHash is as in Continues.
	Discards []CodeHash
	// Fetch lists the origins that functions may call, as egress.ParseList reads them.
	Fetch []string
	// Limits replace DefaultLimits for this project.
	Limits Limits
	// Logs is empty if only the caller reads a call's log. With LogsOwner the owner reads it too, if the caller agrees; see Target.TellOwner.
	Logs string
	// Schedules are the calls that the runtime makes by itself. The owner reads their outcomes.
	Schedules []Schedule
	// Callers lists the allowed callers. If it is empty, everybody may call.
	Callers []Caller

	// webAssembly is signed with every module. Hosts that do not know modules then refuse the deployment as too new, also a stored one.
	webAssembly bool
}

// LogsOwner is a value of Settings.Logs.
const LogsOwner = "owner"

// Values of Settings.Data.
const (
	DataProject = "project" // all code that the owner deploys has the same data; so has the empty text
	DataCode    = "code"    // each code hash has data of its own
	DataSealed  = "sealed"  // as DataCode, and no other code is ever deployed in this project
	DataNone    = "none"    // functions store nothing, and so every function host can have the project
)

// settingsDocument is the one encoding of Settings: JSON without spaces, members in
// this order, lists sorted, and nothing that is zero.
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

// Encode returns the bytes that are signed: none for the zero Settings.
func (s Settings) Encode() ([]byte, error) {
	if err := s.check(); err != nil {
		return nil, err
	}
	list, err := allowlist.Parse(s.Fetch)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	doc := settingsDocument{
		Data: s.Data, Continues: versions(s.Continues), Discards: versions(s.Discards), Fetch: list.Strings(), Limits: s.Limits.document(),
		Logs: s.Logs, Schedules: scheduleDocuments(s.Schedules), Callers: callerDocuments(s.Callers), WebAssembly: s.webAssembly,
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

// Promised ranks the promises of Settings.Data; a later one includes those before it.
func Promised(data string) int { return slices.Index([]string{DataCode, DataSealed}, data) }

// OwnData reports whether each version of the code has data of its own.
func OwnData(s *Settings) bool { return Promised(s.Data) >= 0 }

// shared is how settings write the zero CodeHash.
const shared = "project"

func versions(list []CodeHash) (texts []string) {
	for _, h := range list {
		if h == (CodeHash{}) {
			texts = append(texts, shared)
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
		if text != shared {
			if h, err = ParseCodeHash(text); err != nil {
				return nil, err
			}
		}
		list = append(list, h)
	}
	return list, nil
}

// errSetting: settings have a member that this program does not know.
var errSetting = errors.New("functions: unknown setting")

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
			return Settings{}, fmt.Errorf("%w: %w: %s", ErrFormat, errSetting, name)
		}
		return Settings{}, fmt.Errorf("%w: the settings: %w", ErrFormat, err)
	}
	s := Settings{Data: doc.Data, Fetch: doc.Fetch, Limits: doc.Limits.limits(), Logs: doc.Logs, webAssembly: doc.WebAssembly}
	for _, d := range doc.Schedules {
		s.Schedules = append(s.Schedules, d.schedule())
	}
	var err error
	for _, d := range doc.Callers {
		c, err := d.caller()
		if err != nil {
			return Settings{}, err
		}
		s.Callers = append(s.Callers, c)
	}
	if s.Continues, err = parseVersions(doc.Continues); err != nil {
		return Settings{}, err
	}
	if s.Discards, err = parseVersions(doc.Discards); err != nil {
		return Settings{}, err
	}
	again, err := s.Encode()
	if err != nil {
		return Settings{}, err
	}
	if !bytes.Equal(again, raw) {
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

// checkFor refuses settings that are invalid with this code.
func (s *Settings) checkFor(code CodeHash) error {
	for _, gone := range s.Discards {
		if (OwnData(s) && gone == code) || (!OwnData(s) && gone == (CodeHash{})) {
			return fmt.Errorf("%w: discards must not list the code that is being deployed", ErrFormat)
		}
	}
	if slices.Contains(s.Continues, code) {
		return fmt.Errorf("%w: continues must not list the code that is being deployed", ErrFormat)
	}
	return nil
}
