package snpguest

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"

	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/tsm"
)

// The interface of /dev/sev-guest (linux/sev-guest.h).
const (
	getExtReport = 0xc0205302 // SNP_GET_EXT_REPORT: _IOWR('S', 2, struct snp_guest_request_ioctl)
	requestSize  = 32         // snp_guest_request_ioctl: version, then at 8 and 16 the addresses of request and response
	extSize      = 112        // snp_ext_report_req: 64 bytes of report data, VMPL, then at 96 the address and at 104 the size of the table
	responseSize = 4000       // snp_report_resp: status, size, then at 32 the report
	reportAt     = 32
)

// reportByIoctl gets a report and the host's certificates from /dev/sev-guest. It is for kernels without configfs-tsm.
func (t *TEE) reportByIoctl(reportData [64]byte) (kernelResponse, error) {
	request := make([]byte, requestSize)
	ext := make([]byte, extSize)
	out := make([]byte, responseSize)
	table := make([]byte, maxTable)
	request[0] = 1 // the message version
	copy(ext, reportData[:])
	binary.LittleEndian.PutUint32(ext[104:], maxTable)
	err := t.config.Kernel.Ioctl(device, getExtReport, request,
		tsm.Pointer{At: request[8:], To: ext},
		tsm.Pointer{At: request[16:], To: out},
		tsm.Pointer{At: ext[96:], To: table})
	switch {
	case errors.Is(err, fs.ErrPermission):
		return kernelResponse{}, &tsm.Fault{
			Need:   tsm.NeedRights,
			Err:    err,
			Remedy: "give this process the device " + device + "; in a systemd unit, grant access with DeviceAllow=",
		}
	case err != nil:
		return kernelResponse{}, err
	}
	if status := binary.LittleEndian.Uint32(out); status != 0 {
		return kernelResponse{}, fmt.Errorf("%w: the secure processor returned status %#x", ErrReport, status)
	}
	return kernelResponse{out[reportAt : reportAt+snp.ReportSize], table}, nil
}
