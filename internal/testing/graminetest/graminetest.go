// Package graminetest imitates /dev/attestation of Gramine 1.9.
package graminetest

import (
	"bytes"
	"context"
	"io/fs"
	"runtime"
	"strings"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/tsm"
)

// Device implements Read and Write of tsm.Kernel. Like the original, it is not safe for concurrent use.
type Device struct {
	tsm.Kernel
	Enclave enclave.TEE       // the simulated enclave that reports describe; nil is gramine-direct
	Quoted  enclave.TEE       // makes the quotes that the host returns; nil disables remote attestation
	Keys    map[string][]byte // has an entry for the key name of each encrypted mount

	reportData [enclave.ReportDataSize]byte
}

// Read implements tsm.Kernel.
func (d *Device) Read(path string, limit int) (content []byte, err error) {
	key, isKey := d.Keys[strings.TrimPrefix(path, "/dev/attestation/keys/")]
	switch {
	case isKey:
		content = bytes.Clone(key)
	case path == "/dev/attestation/quote" && d.Quoted != nil:
		content, err = d.Quoted.Quote(context.Background(), d.reportData)
	case path == "/dev/attestation/report" && d.Enclave != nil:
		if content, err = d.Enclave.Quote(context.Background(), d.reportData); err == nil {
			content = content[48:][:432] // the body, and bytes that stand in for the key id and the MAC
		}
	default:
		err = fs.ErrNotExist
	}
	return content[:min(limit, len(content))], err
}

// Write implements tsm.Kernel.
func (d *Device) Write(path string, data []byte) error {
	name := strings.TrimPrefix(path, "/dev/attestation/keys/")
	switch _, isKey := d.Keys[name]; {
	case isKey && len(data) != 16:
		return fs.ErrPermission
	case isKey:
		d.Keys[name] = bytes.Clone(data)
	case path == "/dev/attestation/user_report_data" && d.Enclave != nil:
		clear(d.reportData[copy(d.reportData[:], data):])
		runtime.Gosched() // exposes callers that hold no lock
	default:
		return fs.ErrNotExist
	}
	return nil
}
