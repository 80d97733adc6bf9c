//go:build ego

package ego

import (
	goruntime "runtime"

	"github.com/edgelesssys/ego/enclave"

	"github.com/claviger/claviger/internal/threads"
)

// Built reports whether this program was built with the tag "ego". Such a program can run only in an enclave.
const Built = true

// Open returns the TEE of this process. It fails with ErrSimulation outside an enclave and in EGo's simulation mode.
//
// On machines with many processors, it lowers GOMAXPROCS to the limit threads.Running. An enclave has 30 threads, of which
// EGo lets 28 run Go code. When all 30 are busy, further work has to wait for one of them.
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

// UniqueSealKey requests the key without a random key id, because SealingKey has nowhere to store one. So an enclave always
// gets the same key on the same processor. EGo's module has no such function from v1.11 on, so go.mod stays at v1.9.0. The check that
// v1.11 adds to GetSealKey is not needed here, because no part of the key request comes from the host.
func (edgeless) UniqueSealKey() ([]byte, error) {
	key, _, err := enclave.GetUniqueSealKey()
	return key, err
}
