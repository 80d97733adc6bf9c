//go:build linux

package files

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
)

// An emptyDir in memory is a world-writable tmpfs with the sticky bit. A pod's fsGroup adds the setgid bit.
func TestDirectoryInAnEmptyDir(t *testing.T) {
	for _, setgid := range []os.FileMode{0, os.ModeSetgid} {
		w := newFixture(t)
		volume := filepath.Dir(w.dir)
		agenttest.Must(0, os.Mkdir(volume, 0o700))(t)
		agenttest.Must(0, os.Chmod(volume, 0o777|os.ModeSticky|setgid))(t)
		_, err := w.tryStartAgent("--files", volume)
		wantRefusal(t, "the volume itself", err, "other users")
		w.startAgent()
		agenttest.Must(os.Stat(w.dir + "/tls/key.pem"))(t)
	}
}
