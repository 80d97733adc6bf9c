package manage

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/manageapi"
)

func TestUnreadableKeysAreLoggedOnce(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	dir := t.TempDir()
	settings := &Settings{Folder: manageapi.Folder(dir), Config: "node.yaml", Log: slog.New(slog.NewTextHandler(&log, nil))}
	key := strings.Repeat("ab", 32)
	failOnError(t, settings.Claim(key))
	if log.Len() > 0 {
		t.Fatalf("a missing access list is no error, but the log has: %s", &log)
	}

	file := filepath.Join(dir, manageapi.SetupKeyFile)
	failOnError(t, os.Remove(file))
	failOnError(t, os.Mkdir(file, 0o700)) // not even root can read a directory as a file
	settings.ReloadKeys()
	settings.ReloadKeys()
	if strings.Count(log.String(), "cannot read the management keys") != 1 || !strings.Contains(log.String(), manageapi.SetupKeyFile) {
		t.Errorf("want one error that names the file, got: %s", &log)
	}
	if settings.RoleOf(key) != manageapi.Admin {
		t.Error("the earlier key is no longer in force")
	}

	failOnError(t, os.Remove(file))
	settings.ReloadKeys()
	if !strings.Contains(log.String(), "can be read again") || settings.Claimed() {
		t.Errorf("the removal of the key has no effect, or is not logged: %s", &log)
	}
}
