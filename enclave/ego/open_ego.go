//go:build ego

package ego

import (
	goruntime "runtime"

	"github.com/edgelesssys/ego/enclave"

	"github.com/claviger/claviger/internal/threads"
)

// Built says whether this program has the tag "ego". Then it runs in an enclave or
// not at all.
const Built = true

// Open returns the TEE of this process. It fails with ErrSimulation outside an
// enclave and in EGo's simulation mode. On machines with many processors it lowers
// GOMAXPROCS to threads.Running: an enclave has 30 threads, of which EGo lets
// 28 run Go code, and when all 30 are busy, further work waits for one of them.
func Open() (*TEE, error) {
	goruntime.GOMAXPROCS(min(goruntime.GOMAXPROCS(0), threads.Running))
	return open(edgeless{})
}

// edgeless is EGo's runtime.
type edgeless struct{}

func (edgeless) RemoteReport(reportData []byte) ([]byte, error) {
	return enclave.GetRemoteReport(reportData)
}

func (edgeless) LocalReport() ([]byte, error) { return enclave.GetLocalReport(nil, nil) }

// UniqueSealKey asks for the key without a random key id, which SealingKey would
// have nowhere to keep: one enclave on one processor then gets one key.
func (edgeless) UniqueSealKey() ([]byte, error) {
	key, _, err := enclave.GetUniqueSealKey()
	return key, err
}
