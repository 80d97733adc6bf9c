package daemon

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

// A file that an earlier stop has left must not stop the next process, because systemd would not restart it.
func TestOnlyANewStopFileStopsTheDaemon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), stopFileName)
		if err := os.WriteFile(file, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := withStopFile(t.Context(), file)
		defer cancel()
		time.Sleep(time.Minute)
		synctest.Wait()
		if ctx.Err() != nil {
			t.Fatal("the file of an earlier process has ended the context")
		}

		if err := os.WriteFile(file, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		time.Sleep(stopFileInterval)
		synctest.Wait()
		if ctx.Err() == nil {
			t.Error("a new file has not ended the context")
		}
		if _, err := os.Stat(file); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("stat after the stop: %v, want the file to be deleted", err)
		}
	})
}
