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

// ErrHistory says that a change to a World (one simulation) is not allowed. The wrapping error says why.
var ErrHistory = errors.New("sim: invalid change to the simulated world")

const (
	maxHistory        = 64 << 10 // the maximum size of the history file in bytes
	maxEvaluations    = 50
	maxAhead          = 4 * 365 * 24 * time.Hour // the certificates of the simulated Intel are valid for longer than this
	pollInterval      = 100 * time.Millisecond   // how often a process reads the history file again
	newestFirmwareAge = 30 * 24 * time.Hour      // the age of the newest TCB level in a new world; see simpki
)

// history records the changes that callers have made to a world. If the world has a file, its history is in a second file in
// the same directory. All processes that have the world open poll that file.
type history struct {
	Version     int            `json:"version"`
	Created     string         `json:"created"`     // the world's creation time, to detect a history left over from an earlier world
	Ahead       int64          `json:"ahead"`       // seconds that the world's clock is ahead of this machine's
	Evaluations []string       `json:"evaluations"` // the days on which Intel's later TCB evaluations come into force, in order
	Firmware    map[string]int `json:"firmware"`    // for each machine, how many of these evaluations its firmware satisfies

	// VMFirmware is the number of the provider's VM firmware updates that all machines have had. VMFirmwareOf holds the number
	// for each machine that has had more.
	VMFirmware   uint16            `json:"vm_firmware,omitempty"`
	VMFirmwareOf map[string]uint16 `json:"vm_firmware_of,omitempty"`
	SameRTMR0    uint16            `json:"same_rtmr0,omitempty"` // how many of those updates have left RTMR0 as it was
}

// historyTracker holds one process's current view of a world's history.
type historyTracker struct {
	file string // if empty, the history is in memory only

	mu       sync.Mutex
	lastRead time.Time
	history  history
}

// check validates the history's version, limits and order.
func (h *history) check() error {
	aheadValid := h.Ahead >= 0 && h.Ahead <= int64(maxAhead/time.Second)
	if h.Version != fileVersion || !aheadValid || len(h.Evaluations) > maxEvaluations {
		return fmt.Errorf("version %d, %d seconds ahead, %d evaluations", h.Version, h.Ahead, len(h.Evaluations))
	}
	for i, day := range h.Evaluations {
		_, err := time.Parse(time.DateOnly, day)
		outOfOrder := i > 0 && h.Evaluations[i-1] >= day
		if err != nil || outOfOrder {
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

// historyFile returns the path of the history file that belongs to a world file.
func historyFile(world string) string { return strings.TrimSuffix(world, ".json") + "-history.json" }

// readHistory reads the history file. If the file is missing, or belongs to an earlier world, the history is empty.
func (w *World) readHistory() (h history, err error) {
	tracker := &w.tracker
	raw, err := durable.ReadStart(tracker.file, maxHistory+1) // one more byte lets parseHistory detect a file that is too large
	if errors.Is(err, fs.ErrNotExist) {
		return history{}, nil
	}
	if err != nil {
		return h, err
	}
	h, err = parseHistory(raw)
	if err != nil {
		return history{}, fmt.Errorf("%w: %s: %w", ErrFile, tracker.file, err)
	}
	if h.Created != w.createdText() {
		return history{}, nil
	}
	return h, nil
}

// parseHistory decodes a history file. It cannot use strictjson.Decode, which would reject most machine names, such as
// kds-a, as keys.
func parseHistory(raw []byte) (h history, err error) {
	if len(raw) > maxHistory {
		return h, fmt.Errorf("%d bytes, limit %d", len(raw), maxHistory)
	}
	raw, err = textfile.Text(raw)
	if err != nil {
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

func (w *World) createdText() string { return w.createdAt.UTC().Format(time.RFC3339) }

// attachHistory connects a newly opened World to the history that belongs to its file, and applies that history.
func (w *World) attachHistory(file string) error {
	w.tracker.file = historyFile(file)
	w.tracker.mu.Lock()
	defer w.tracker.mu.Unlock()
	h, err := w.readHistory()
	if err != nil {
		return err
	}
	return w.applyHistory(h)
}

// currentHistory returns the history, and first reads its file again if pollInterval has passed. If the file cannot be read
// or applied, it returns the last known history.
func (w *World) currentHistory() history {
	tracker := &w.tracker
	tracker.mu.Lock()
	defer tracker.mu.Unlock()
	if tracker.file != "" && time.Since(tracker.lastRead) > pollInterval {
		if h, err := w.readHistory(); err == nil {
			_ = w.applyHistory(h)
		}
	}
	return tracker.history
}

// applyHistory makes h the current history, and announces its new TCB evaluations in the simulated PKI. The caller holds
// w.tracker.mu.
func (w *World) applyHistory(h history) error {
	tracker := &w.tracker
	tracker.lastRead = time.Now()
	known := len(tracker.history.Evaluations)
	if len(h.Evaluations) < known || !slices.Equal(h.Evaluations[:known], tracker.history.Evaluations) {
		return fmt.Errorf("%w: published TCB evaluations cannot be changed", ErrHistory)
	}
	for _, day := range h.Evaluations[known:] {
		inForce, err := time.Parse(time.DateOnly, day)
		if err != nil {
			return err
		}
		published := inForce.AddDate(-1, 0, 0)
		if err := w.pki.Announce(published, inForce); err != nil {
			return err
		}
	}
	tracker.history = h
	return nil
}

// changeHistory calls the edit function on the history, and stores the result. When it returns, all processes that have the
// world open see the change.
func (w *World) changeHistory(edit func(*history) error) error {
	if err := w.editHistory(edit); err != nil {
		return err
	}
	if w.tracker.file != "" {
		// After this, every process reads the file again before it uses the history. The lock must be free meanwhile, because
		// the clock of testing/synctest stands still while a goroutine waits for a mutex.
		time.Sleep(pollInterval + time.Millisecond)
	}
	return nil
}

// editHistory is changeHistory without the wait for other processes.
func (w *World) editHistory(edit func(*history) error) error {
	tracker := &w.tracker
	tracker.mu.Lock()
	defer tracker.mu.Unlock()
	h := tracker.history
	if tracker.file != "" {
		var err error
		h, err = w.readHistory()
		if err != nil {
			return err
		}
	}

	// Copy what the edit function may modify, because readers may still hold the old history.
	firmware := map[string]int{}
	maps.Copy(firmware, h.Firmware)
	h.Firmware = firmware
	h.Evaluations = append([]string{}, h.Evaluations...)
	h.Version = fileVersion
	h.Created = w.createdText()
	if err := edit(&h); err != nil {
		return err
	}
	if err := h.check(); err != nil {
		return fmt.Errorf("%w: %w", ErrHistory, err)
	}

	if tracker.file != "" {
		raw, err := json.MarshalIndent(h, "", "  ")
		if err != nil {
			return err
		}
		raw = append(raw, '\n')
		if _, err := parseHistory(raw); err != nil { // such a file would make the world impossible to open
			return fmt.Errorf("%w: its history could not be read again: %w", ErrHistory, err)
		}
		if err := durable.Replace(tracker.file, raw, 0o600); err != nil {
			return err
		}
	}
	return w.applyHistory(h)
}

// PublishEvaluation makes the simulated Intel publish its next TCB evaluation, which comes into force on the given day. Like
// the real Intel, it publishes the evaluation a year earlier. So the day must be in the future, at most a year from now, and
// at least eleven months after the world's creation. Machines need a firmware update by that day; see UpdateFirmware. It
// fails with ErrHistory.
func (w *World) PublishEvaluation(from time.Time) error {
	now := w.Now().UTC()
	from = startOfDay(from)
	// The publication, a year before the day, must be later than the newest TCB level of a new world.
	first := startOfDay(w.createdAt.Add(-newestFirmwareAge).AddDate(1, 0, 1))
	last := now.AddDate(1, 0, 0)
	if from.Before(first) || from.After(last) || !from.After(now) {
		return fmt.Errorf("%w: an evaluation cannot start on %s; choose a day from %s to %s",
			ErrHistory, from.Format(time.DateOnly), first.Format(time.DateOnly), last.Format(time.DateOnly))
	}
	return w.changeHistory(func(h *history) error {
		if n := len(h.Evaluations); n > 0 && h.Evaluations[n-1] >= from.Format(time.DateOnly) {
			return fmt.Errorf("%w: an evaluation already starts on %s; choose a later day", ErrHistory, h.Evaluations[n-1])
		}
		h.Evaluations = append(h.Evaluations, from.Format(time.DateOnly))
		return nil
	})
}

// UpdateFirmware installs Intel's newest platform firmware on the named machines. It changes no measurement. As on hardware,
// the update needs a restart: it applies only to Machine values that World.Machine returns afterwards, and to the enclaves
// that are launched on those.
func (w *World) UpdateFirmware(machines ...string) error {
	return w.changeHistory(func(h *history) error {
		for _, name := range machines {
			h.Firmware[name] = len(h.Evaluations)
		}
		return nil
	})
}

// MoveTo advances the world's date to a later day. The time of day stays the same. Time never goes back, so MoveTo fails
// with ErrHistory unless the given day is after the current date.
func (w *World) MoveTo(day time.Time) error {
	today := startOfDay(w.Now())
	day = startOfDay(day)
	if !day.After(today) {
		return fmt.Errorf("%w: the simulated date is already %s; choose a later day", ErrHistory, today.Format(time.DateOnly))
	}
	return w.changeHistory(func(h *history) error {
		h.Ahead += int64(day.Sub(today) / time.Second)
		return nil
	})
}

// startOfDay returns the start of t's day in UTC.
func startOfDay(t time.Time) time.Time { return t.UTC().Truncate(24 * time.Hour) }

// missingUpdates returns the number of published evaluations for which a machine has not had the firmware update.
func (h *history) missingUpdates(machine string) int { return len(h.Evaluations) - h.Firmware[machine] }
