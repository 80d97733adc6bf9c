// Package gramine uses the pseudo-files in Gramine's /dev/attestation to get SGX quotes and to set the keys of encrypted mounts.
package gramine

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/tsm"
)

// Dir exists in every Gramine process, with or without SGX.
const Dir = "/dev/attestation"

const (
	keySize    = 16
	defaultKey = "default" // the key name of a mount without key_name
)

// ErrOtherEnclave means that the host has substituted a quote. Gramine passes the host's response on without checking it.
var ErrOtherEnclave = errors.New("the host returned a quote of another enclave; do not trust this host, and run the enclave on another machine")

// quoteLock guards the report data, which Gramine keeps in one buffer for all threads of a process.
var quoteLock sync.Mutex

// Enclave is the Gramine instance of this process. It is safe for concurrent use.
type Enclave struct {
	Kernel tsm.Kernel // nil is the kernel of this process
	Root   string     // a directory that stands in for "/" on the simulator; otherwise empty
}

func (e Enclave) kernel() tsm.Kernel {
	if e.Kernel == nil {
		return tsm.Linux{}
	}
	return e.Kernel
}

func (e Enclave) readFile(name string, limit int) ([]byte, error) {
	return e.kernel().Read(e.Root+Dir+"/"+name, limit)
}

func (e Enclave) writeFile(name string, data []byte) error {
	return e.kernel().Write(e.Root+Dir+"/"+name, data)
}

// Kind implements enclave.TEE.
func (Enclave) Kind() enclave.Kind { return enclave.SGX }

// SealingKey implements enclave.TEE. It always fails, because all keys come from the cluster.
func (Enclave) SealingKey(context.Context, string) (secret.Key, error) {
	return secret.Key{}, enclave.ErrUnsupported
}

// Quote implements enclave.TEE. Gramine cannot be interrupted, so ctx is checked only before the request.
func (e Enclave) Quote(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	quoteLock.Lock()
	defer quoteLock.Unlock()
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	own, err := e.ownReport(reportData)
	if err != nil {
		return nil, fmt.Errorf("cannot get the enclave's SGX report: %w; start the manifest with gramine-sgx, or use 'claviger run --machine' to simulate an enclave", err)
	}
	q, err := e.readQuote()
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errors.New(`remote attestation is disabled in this enclave; set sgx.remote_attestation = "dcap" in the Gramine manifest`)
	}
	if err != nil {
		return nil, fmt.Errorf("the host did not return a valid quote: %w; check that aesmd is running and can reach its PCCS", err)
	}

	// The quote has passed through the host, so compare it with the processor's own report.
	if q.SGX() == nil {
		return nil, ErrOtherEnclave
	}
	if q.ReportData() != reportData {
		return nil, errors.New("the host returned a quote with other report data than requested; restart aesmd, or run the enclave on another machine")
	}
	own.CPUSVN = q.SGX().Report.CPUSVN // may differ, because it describes the platform and not the enclave
	if *own != q.SGX().Report {
		return nil, ErrOtherEnclave
	}
	return q.Raw(), nil
}

// readQuote requests a quote over the report data that ownReport has set, and parses it.
func (e Enclave) readQuote() (*attest.Quote, error) {
	raw, err := e.readFile("quote", attest.MaxQuote)
	if err != nil {
		return nil, err
	}
	return attest.Parse(attest.Unpadded(raw))
}

// ownReport sets the report data, and returns the report that the processor creates without the host.
func (e Enclave) ownReport(reportData [enclave.ReportDataSize]byte) (*sgx.Report, error) {
	if err := e.writeFile("user_report_data", reportData[:]); err != nil {
		return nil, err
	}
	body, err := e.readFile("report", sgx.ReportSize) // reads only the report's body, not the key id and the MAC that follow it
	if err != nil {
		return nil, err
	}
	return sgx.ParseReport(body)
}

// CheckMounts checks that the manifest has a mount for each of keyNames. It also checks that the default key will be set if a mount
// needs it, which is the case for a mount without a key name.
func (e Enclave) CheckMounts(keyNames []string) error {
	for _, name := range keyNames {
		key, err := e.readFile("keys/"+name, keySize)
		clear(key)
		if err != nil {
			return fmt.Errorf(`no encrypted mount uses the key %q: %w; run under Gramine, with a mount that has type = "encrypted" and key_name = %q`, name, err, name)
		}
	}

	key, err := e.readFile("keys/"+defaultKey, keySize)
	clear(key)
	defaultKeyUnset := err == nil && len(key) == 0 // a mount uses the default key, but the key has no value yet
	if defaultKeyUnset && !slices.Contains(keyNames, defaultKey) {
		return errors.New("an encrypted mount names no key, so the program could not open its files; set its key_name in the Gramine manifest, and pass that name to --mount-key")
	}
	return nil
}

// UnsetKeys returns the key names of the encrypted mounts that have no key yet. It omits those that it cannot list or read.
func (e Enclave) UnsetKeys() (names []string) {
	entries, _ := os.ReadDir(e.Root + Dir + "/keys")
	for _, entry := range entries {
		key, err := e.readFile("keys/"+entry.Name(), keySize)
		clear(key)
		if err == nil && len(key) == 0 {
			names = append(names, entry.Name())
		}
	}
	return names
}

// SetKey sets the 16-byte key of the encrypted mounts that have this key name.
func (e Enclave) SetKey(name string, key []byte) error {
	if err := e.writeFile("keys/"+name, key); err != nil {
		return fmt.Errorf("cannot set the mount key %q: %w", name, err)
	}
	return nil
}
