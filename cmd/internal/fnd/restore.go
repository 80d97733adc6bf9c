package fnd

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"mime/multipart"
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

// An uploaded backup is written to uploadDir, which is renamed to restoredDir when it is complete. The next start makes that
// the data directory.
const (
	uploadDir   = "restoring"
	restoredDir = "restored"
)

var errNotEmpty = errors.New("this function host has projects or uses a database, and a restore never overwrites data. Restore to a new host")

// usesFiles reports whether a configuration keeps the projects in the data directory that the management API manages.
func (h *managedHost) usesFiles(c *Config) bool {
	return c.Store == "" && c.Data == h.pathOf(manageapi.DataDir)
}

// hasProjects reports whether the data directory contains a project. It also reports true if the directory cannot be read.
func (h *managedHost) hasProjects() bool {
	entries, err := os.ReadDir(h.pathOf(manageapi.DataDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return true
	}
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return strings.Contains(e.Name(), "project-") })
}

// postRestore receives the unpacked files of a backup as one multipart body, and returns the host's state. It replaces an
// earlier upload that no start has used yet.
func (h *managedHost) postRestore(_ http.ResponseWriter, r *http.Request) (any, error) {
	if !h.restoring.TryLock() {
		return nil, errors.New("another restore is in progress")
	}
	defer h.restoring.Unlock()
	running := h.running.Load()
	if h.hasProjects() || (running != nil && !running.usesFiles) {
		return nil, errNotEmpty
	}

	parts, partsErr := r.MultipartReader()
	removeErr := os.RemoveAll(h.pathOf(uploadDir))
	if err := errors.Join(partsErr, removeErr); err != nil {
		return nil, err
	}
	defer os.RemoveAll(h.pathOf(uploadDir))
	if err := h.receiveUpload(parts); err != nil {
		return nil, err
	}

	// Check the caller's key again. Another key can take the host over until the first file arrives, and a key can be revoked
	// at any time.
	h.settings.Lock()
	defer h.settings.Unlock()
	if h.settings.RoleOf(manage.CallerKey(r.TLS)) != manageapi.Admin {
		return nil, errors.New("your key is no longer an admin key of this machine")
	}
	if err := os.RemoveAll(h.pathOf(restoredDir)); err != nil {
		return nil, err
	}
	return h.Status().State, durable.Rename(h.pathOf(uploadDir), h.pathOf(restoredDir))
}

// receiveUpload writes the files of a backup into uploadDir, and checks that the upload is complete.
func (h *managedHost) receiveUpload(parts *multipart.Reader) error {
	for {
		part, err := parts.NextRawPart()
		if err == io.EOF { // not errors.Is, because a truncated body gives a wrapped EOF
			break
		}
		if err != nil {
			return err
		}
		if !backup.IsRestoredName(part.FormName()) {
			return fmt.Errorf("%.100q is not a file of a backup", part.FormName())
		}
		if err := h.folder.Write(uploadDir+"/"+part.FormName(), part); err != nil {
			return err
		}
	}
	if !h.folder.Has(uploadDir + "/" + backup.ListName) { // the client sends this file last
		return errors.New("the upload is incomplete")
	}
	return nil
}

// installRestored replaces the data directory with a complete upload, unless the data directory contains projects. It keeps the
// old directory under another name.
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
		oldData := c.Data + ".before-" + time.Now().UTC().Format("20060102T150405Z")
		if err := durable.Rename(c.Data, oldData); err != nil {
			return err
		}
	}
	return durable.Rename(h.pathOf(restoredDir), c.Data)
}
