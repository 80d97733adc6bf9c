//go:build unix

package files

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

// As in: claviger … --out /dev/stdout >>log
func TestOutputIntoADescriptorKeepsItsFile(t *testing.T) {
	t.Parallel()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	_, err = log.WriteString("before ")
	if err := errors.Join(err, Replace(fmt.Sprintf("/dev/fd/%d", log.Fd()), []byte("new"))); err != nil {
		t.Fatal(err)
	}
	if raw, err := os.ReadFile(log.Name()); string(raw) != "before new" {
		t.Errorf("the file has %q: %v", raw, err)
	}
}
