package awsnitro

import (
	"context"
	"encoding/binary"
	"errors"
	"io/fs"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/internal/queue"
	"github.com/claviger/claviger/internal/tsm"
)

// The interface of linux/nsm.h.
const (
	nsmDevice      = "/dev/nsm"
	nsmIoctlRaw    = 0xc0200a00 // _IOWR(0x0A, 0, struct nsm_raw)
	nsmMaxResponse = 0x3000
)

// OpenEnclave returns the TEE of this Nitro Enclave. On any other machine it fails with enclave.ErrUnsupported, and says what
// is missing.
func OpenEnclave(c Config) (*TEE, error) {
	k := c.kernel()
	deviceErr := probeDevice(k, nsmDevice)
	if errors.Is(deviceErr, fs.ErrNotExist) {
		return nil, unsupportedError(&tsm.Fault{
			Need:   tsm.NeedGuest,
			Err:    deviceErr,
			Remedy: "this is not a Nitro Enclave: it has no " + nsmDevice + ". Start an enclave with 'nitro-cli run-enclave'",
		})
	}
	const besideSNP = false // see Config.BesideSNP, which is only for instances
	if err := refuseOtherGuests(k, besideSNP); err != nil {
		return nil, unsupportedError(err)
	}
	if deviceErr != nil {
		return nil, unsupportedError(&tsm.Fault{
			Need:   tsm.NeedRights,
			Err:    deviceErr,
			Remedy: "run the program as a user who may read and write " + nsmDevice,
		})
	}

	exchange := func(_ context.Context, request []byte) ([]byte, error) { return exchangeWithNSM(k, request) }
	return &TEE{kind: enclave.Nitro, device: queue.New(1), exchange: exchange}, nil
}

// exchangeWithNSM sends one request to the Nitro Secure Module, and returns its response.
func exchangeWithNSM(k tsm.Kernel, request []byte) ([]byte, error) {
	answer := make([]byte, nsmMaxResponse)
	raw := make([]byte, 32) // struct nsm_raw: address and length of the request, then of the answer
	binary.NativeEndian.PutUint64(raw[8:], uint64(len(request)))
	binary.NativeEndian.PutUint64(raw[24:], uint64(len(answer)))
	err := k.Ioctl(nsmDevice, nsmIoctlRaw, raw, tsm.Pointer{At: raw, To: request}, tsm.Pointer{At: raw[16:], To: answer})
	if err != nil {
		return nil, &tsm.Fault{Need: tsm.NeedQuote, Err: err, Remedy: nsmDevice + " returned no attestation document; restart the enclave"}
	}
	size := binary.NativeEndian.Uint64(raw[24:]) // the kernel has stored the actual length
	return answer[:min(size, nsmMaxResponse)], nil
}
