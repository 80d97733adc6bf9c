package sim

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/strictjson"
	"github.com/claviger/claviger/internal/textfile"
)

// ErrHistory says that something cannot happen in a world; the text says why.
var ErrHistory = errors.New("sim: invalid change to the simulated world")

const (
	maxHistory     = 64 << 10 // bytes of its file
	maxEvaluations = 50
	maxAhead       = 4 * 365 * 24 * time.Hour // the certificates of the simulated Intel are for longer
	lookAgain      = 100 * time.Millisecond   // at the file
	newestFirmware = 30 * 24 * time.Hour      // is how old the newest is in a new world: see simpki
)

// history is what people have had happen in a world. That of a world with a file is in a file beside it. All processes that have the world
// open follow it.
type history struct {
	Version     int            `json:"version"`
	Created     string         `json:"created"`     // that of the world, which may have been made anew beside an old history
	Ahead       int64          `json:"ahead"`       // seconds that the world's clock is ahead of this machine's
	Evaluations []string       `json:"evaluations"` // days from which Intel's next TCB evaluations count, in their order
	Firmware    map[string]int `json:"firmware"`    // by machine: how many of these evaluations its firmware knows

	// The provider's updates of the firmware of VMs: how many all machines have had, and the machines that have had more.
	VMFirmware   uint16            `json:"vm_firmware,omitempty"`
	VMFirmwareOf map[string]uint16 `json:"vm_firmware_of,omitempty"`
}

// past follows the history of one world.
type past struct {
	file string // empty: the history is in memory only

	mu      sync.Mutex
	looked  time.Time
	history history
}

func (h *history) check() error {
	if h.Version != fileVersion || h.Ahead < 0 || h.Ahead > int64(maxAhead/time.Second) || len(h.Evaluations) > maxEvaluations {
		return fmt.Errorf("version %d, %d seconds ahead, %d evaluations", h.Version, h.Ahead, len(h.Evaluations))
	}
	for i, day := range h.Evaluations {
		if _, err := time.Parse(time.DateOnly, day); err != nil || (i > 0 && h.Evaluations[i-1] >= day) {
			return fmt.Errorf("evaluation of %.20q", day)
		}
	}
	if newest := h.newestVMFirmware(); newest > maxVMFirmware {
		return fmt.Errorf("%d updates of the firmware of VMs", newest)
	}
	for machine, known := range h.Firmware {
		if known < 0 || known > len(h.Evaluations) {
			return fmt.Errorf("firmware of %.64q knows %d of %d evaluations", machine, known, len(h.Evaluations))
		}
	}
	return nil
}

// historyFile is beside the file of the world.
func historyFile(world string) string { return strings.TrimSuffix(world, ".json") + "-history.json" }

// read returns what the file says; without one, nothing has happened.
func (w *World) read() (h history, err error) {
	p := &w.past
	raw, err := durable.ReadStart(p.file, maxHistory+1)
	if errors.Is(err, fs.ErrNotExist) {
		return history{}, nil
	}
	if err != nil {
		return h, err
	}
	if h, err = parseHistory(raw); err != nil {
		return history{}, fmt.Errorf("%w: %s: %w", ErrFile, p.file, err)
	}
	if h.Created != w.created() {
		return history{}, nil
	}
	return h, nil
}

// parseHistory decodes the file. strictjson.Decode would refuse the names of most machines as keys, such as kds-a.
func parseHistory(raw []byte) (h history, err error) {
	if len(raw) > maxHistory {
		return h, fmt.Errorf("%d bytes, limit %d", len(raw), maxHistory)
	}
	if raw, err = textfile.Text(raw); err != nil {
		return h, err
	}
	const depth = 2 // an object with lists and other objects
	if err := strictjson.Check(raw, depth); err != nil {
		return h, err
	}
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&h); err != nil {
		return h, err
	}
	return h, h.check()
}

func (w *World) created() string { return w.born.UTC().Format(time.RFC3339) }

// follows has a new value of a world follow the history beside its file.
func (w *World) follows(file string) error {
	w.past.file = historyFile(file)
	w.past.mu.Lock()
	defer w.past.mu.Unlock()
	h, err := w.read()
	if err != nil {
		return err
	}
	return w.adopt(h)
}

// follow returns the history as it is by now. A file that cannot be read says nothing new.
func (w *World) follow() history {
	p := &w.past
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.file != "" && time.Since(p.looked) > lookAgain {
		if h, err := w.read(); err == nil {
			_ = w.adopt(h)
		}
	}
	return p.history
}

// adopt has the simulated Intel publish what is new. The caller holds the lock.
func (w *World) adopt(h history) error {
	p := &w.past
	p.looked = time.Now()
	known := len(p.history.Evaluations)
	if len(h.Evaluations) < known || !slices.Equal(h.Evaluations[:known], p.history.Evaluations) {
		return fmt.Errorf("%w: published TCB evaluations cannot be changed", ErrHistory)
	}
	for _, day := range h.Evaluations[known:] {
		counts, err := time.Parse(time.DateOnly, day)
		if err != nil {
			return err
		}
		if err := w.pki.Announce(counts.AddDate(-1, 0, 0), counts); err != nil {
			return err
		}
	}
	p.history = h
	return nil
}

// change has something happen, for all processes that have the world open.
func (w *World) change(happens func(*history) error) error {
	p := &w.past
	p.mu.Lock()
	defer p.mu.Unlock()
	h := p.history
	if p.file != "" {
		var err error
		if h, err = w.read(); err != nil {
			return err
		}
	}
	firmware := map[string]int{}
	maps.Copy(firmware, h.Firmware)
	h.Version, h.Created, h.Evaluations, h.Firmware = fileVersion, w.created(), append([]string{}, h.Evaluations...), firmware
	if err := happens(&h); err != nil {
		return err
	}
	if err := h.check(); err != nil {
		return fmt.Errorf("%w: %w", ErrHistory, err)
	}
	if p.file != "" {
		raw, err := json.MarshalIndent(h, "", "  ")
		if err != nil {
			return err
		}
		raw = append(raw, '\n')
		if _, err := parseHistory(raw); err != nil { // nobody could open the world any more
			return fmt.Errorf("%w: its history could not be read again: %w", ErrHistory, err)
		}
		if err := durable.Replace(p.file, raw, 0o600); err != nil {
			return err
		}
		time.Sleep(lookAgain + time.Millisecond) // from then on everybody knows
	}
	return w.adopt(h)
}

// PublishEvaluation has the simulated Intel publish its next TCB evaluation, which counts from a day on. As Intel does, it publishes a year
// before. So the day is within a year from now, and at least eleven months after the world's first. Machines need a firmware update by then:
// see UpdateFirmware. It fails with ErrHistory.
func (w *World) PublishEvaluation(from time.Time) error {
	now, from := w.Now().UTC(), from.UTC().Truncate(24*time.Hour)
	first, last := w.born.Add(-newestFirmware).AddDate(1, 0, 1).UTC().Truncate(24*time.Hour), now.AddDate(1, 0, 0)
	if from.Before(first) || from.After(last) || !from.After(now) {
		return fmt.Errorf("%w: an evaluation cannot start on %s; choose a day from %s to %s", ErrHistory, from.Format(time.DateOnly), first.Format(time.DateOnly), last.Format(time.DateOnly))
	}
	return w.change(func(h *history) error {
		if n := len(h.Evaluations); n > 0 && h.Evaluations[n-1] >= from.Format(time.DateOnly) {
			return fmt.Errorf("%w: an evaluation already starts on %s; choose a later day", ErrHistory, h.Evaluations[n-1])
		}
		h.Evaluations = append(h.Evaluations, from.Format(time.DateOnly))
		return nil
	})
}

// UpdateFirmware gives machines the newest firmware of Intel's, which changes no measurement. It counts for enclaves that are launched from then on, on a value that World.Machine
// returns from then on: a machine restarts for it.
func (w *World) UpdateFirmware(machines ...string) error {
	return w.change(func(h *history) error {
		for _, name := range machines {
			h.Firmware[name] = len(h.Evaluations)
		}
		return nil
	})
}

// MoveTo moves the world's calendar to a later day. Its clock tells the time of the day as before. Time never goes back. It fails with
// ErrHistory.
func (w *World) MoveTo(day time.Time) error {
	now, day := w.Now().UTC().Truncate(24*time.Hour), day.UTC().Truncate(24*time.Hour)
	if !day.After(now) {
		return fmt.Errorf("%w: the simulated date is already %s; choose a later day", ErrHistory, now.Format(time.DateOnly))
	}
	return w.change(func(h *history) error {
		h.Ahead += int64(day.Sub(now) / time.Second)
		return nil
	})
}

// missing is how many updates of its firmware a machine lacks.
func (h *history) missing(machine string) int { return len(h.Evaluations) - h.Firmware[machine] }
