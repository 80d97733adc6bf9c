package fnd

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/internal/manage"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/durable"
)

// An upload goes into uploadDir, and becomes restoredDir when it is complete. The next start makes that the data directory.
const (
	uploadDir   = "restoring"
	restoredDir = "restored"
)

var errNotEmpty = errors.New("this function host has projects or uses a database, and a restore never overwrites data. Restore to a new host")

func (h *managedHost) usesFiles(c *Config) bool {
	return c.Store == "" && c.Data == h.path(manageapi.DataDir)
}

// hasProjects also reports true if the directory cannot be read.
func (h *managedHost) hasProjects() bool {
	entries, err := os.ReadDir(h.path(manageapi.DataDir))
	return (err != nil && !errors.Is(err, fs.ErrNotExist)) || slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return strings.Contains(e.Name(), "project-") })
}

// postRestore takes the unpacked files of a backup as one multipart body, and returns the host's state.
// It replaces an earlier upload that no start has used.
func (h *managedHost) postRestore(_ http.ResponseWriter, r *http.Request) (any, error) {
	if !h.restoring.TryLock() {
		return nil, errors.New("another restore is in progress")
	}
	defer h.restoring.Unlock()
	if running := h.running.Load(); h.hasProjects() || (running != nil && !running.usesFiles) {
		return nil, errNotEmpty
	}
	parts, err := r.MultipartReader()
	if err = errors.Join(err, os.RemoveAll(h.path(uploadDir))); err != nil {
		return nil, err
	}
	defer os.RemoveAll(h.path(uploadDir))
	for part, err := parts.NextRawPart(); err != io.EOF; part, err = parts.NextRawPart() { // a truncated body gives a wrapped EOF
		if err != nil {
			return nil, err
		}
		if !backup.IsRestoredName(part.FormName()) {
			return nil, fmt.Errorf("%.100q is not a file of a backup", part.FormName())
		}
		if err := h.folder.Write(uploadDir+"/"+part.FormName(), part); err != nil {
			return nil, err
		}
	}
	if !h.folder.Has(uploadDir + "/" + backup.ListName) { // the client sends it last
		return nil, errors.New("the upload is incomplete")
	}
	// The host can be taken over until the first file arrives, and a key can be revoked at any time.
	h.settings.Lock()
	defer h.settings.Unlock()
	if h.settings.RoleOf(manage.CallerKey(r.TLS)) != manageapi.Admin {
		return nil, errors.New("your key is no longer an admin key of this machine")
	}
	if err := os.RemoveAll(h.path(restoredDir)); err != nil {
		return nil, err
	}
	return h.Status().State, durable.Rename(h.path(uploadDir), h.path(restoredDir))
}

// installRestored puts a complete upload in place of a data directory without projects, and keeps that directory under another name.
func (h *managedHost) installRestored(c *Config) error {
	h.restoring.Lock()
	defer h.restoring.Unlock()
	if !h.folder.Has(restoredDir) {
		return nil
	}
	if h.hasProjects() || !h.usesFiles(c) {
		h.settings.Log.Error("the uploaded backup is not used", "reason", errNotEmpty)
		return nil
	}
	if h.folder.Has(manageapi.DataDir) {
		if err := durable.Rename(c.Data, c.Data+".before-"+time.Now().UTC().Format("20060102T150405Z")); err != nil {
			return err
		}
	}
	return durable.Rename(h.path(restoredDir), c.Data)
}
