package stores

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"syscall"

	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/statefile"
)

// MovePath is the path at which a process accepts a MoveOrder. The same management endpoint (backup.Door) also serves backups.
const MovePath = "/move"

// MoveOrder is a request to a running app or function host to migrate its stores into a database.
type MoveOrder struct {
	Store   string `json:"store"`   // URL of the database; empty means the database that the process already uses
	Address string `json:"address"` // the address at which other function hosts reach this host
}

// MoveNews is one progress report in the response to a MoveOrder.
type MoveNews struct {
	App    bool       `json:"app,omitempty"`   // the stores are an app's maps, and not a function host's projects
	Begun  bool       `json:"begun,omitempty"` // the process now uses the database, and will also use it after a restart
	Moved  int        `json:"moved"`           // the number of stores that have migrated
	Of     int        `json:"of"`              // the number of stores that were in files
	Left   *LeftStore `json:"left,omitempty"`  // one more store that has not migrated
	Ended  bool       `json:"ended,omitempty"`
	Reason string     `json:"reason,omitempty"` // why the migration has ended early
}

// LeftStore is a project or a map whose data is not in the database.
type LeftStore struct {
	Name   string `json:"project_id"`
	Reason string `json:"reason"`
}

// ServeMoves extends the handler h with the endpoint for 'claviger store move', which is open to people who can read the data
// directory. The callback move does the migration. It must keep progress up to date, and may pass that report to send at any
// time. A migration continues even if the command is interrupted.
func ServeMoves(
	door *backup.Door, dataDir string, log *slog.Logger, h http.Handler,
	move func(o *MoveOrder, progress *MoveNews, send func(MoveNews)) error,
) http.Handler {
	handleOrder := func(o *MoveOrder, send func(MoveNews)) {
		logAndSend := func(line MoveNews) {
			if line.Left != nil {
				log.Error("a store could not be migrated into the database", "store", line.Left.Name, "reason", line.Left.Reason)
			}
			send(line)
		}

		var progress MoveNews
		err := move(o, &progress, logAndSend)
		progress.Ended = true
		if err != nil {
			progress.Reason = err.Error()
			log.Error("'claviger store move' failed: run it again", "begun", progress.Begun, "error", err)
		}
		send(progress)
	}

	extended, err := backup.WithOrders(door, dataDir, MovePath, handleOrder, h)
	if err != nil {
		log.Warn("'claviger store move' is unavailable until this process restarts", "error", err)
		return h
	}
	return extended
}

// Leaving returns a copy of n that reports a store which has not migrated.
func (n MoveNews) Leaving(store, reason string) MoveNews {
	n.Left = &LeftStore{store, reason}
	return n
}

// NoteFile is the file in the data directory that stores the database's URL, after a running process has migrated its stores. The
// file is needed because the configuration may be read-only. It is used only if the configuration names no database. If the URL
// contains a password, the file contains it too. A restore must never write this file, because the creator of the backup could then
// choose the database.
const NoteFile = "store.url.json"

const maxNoteBytes = 32 << 10

// Note is the content of the NoteFile. It follows the rules of package statefile.
type Note struct {
	Store   string `json:"store"`
	Address string `json:"address,omitempty"`
}

// Write writes the NoteFile. After an error, the file does not exist.
func (n Note) Write(dataDir string) error {
	raw, err := json.Marshal(n)
	if err != nil {
		return err
	}
	name := filepath.Join(dataDir, NoteFile)
	if err := durable.Replace(name, append(raw, '\n'), 0o600); err != nil {
		_ = os.Remove(name) // the file may exist if only the last step of Replace has failed
		return fmt.Errorf("saving the database setting for the next start: %w", err)
	}
	return nil
}

// ReadNote reads the NoteFile. It returns the zero Note if the file does not exist. After an error the process must not start,
// because the store files in the directory are outdated.
func ReadNote(dataDir string) (Note, error) {
	name := filepath.Join(dataDir, NoteFile)
	n, err := readNoteFile(name)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return Note{}, nil
	}
	if err != nil {
		return Note{}, fmt.Errorf("cannot read the database setting from %s: %w", name, err)
	}
	return n, nil
}

func readNoteFile(name string) (Note, error) {
	raw, err := durable.Read(name, maxNoteBytes)
	if err != nil {
		return Note{}, err
	}
	var n Note
	const maxFormatVersion = 1
	if err := statefile.Read(raw, maxFormatVersion, &n); err != nil || n.Store == "" {
		return Note{}, errors.New("it is damaged") // the parser's error is dropped, because it may show the password
	}
	return n, nil
}
