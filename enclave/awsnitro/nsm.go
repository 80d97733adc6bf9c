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
	nsmDevice    = "/dev/nsm"
	nsmIoctlRaw  = 0xc0200a00 // _IOWR(0x0A, 0, struct nsm_raw)
	nsmMaxAnswer = 0x3000
)

// OpenEnclave returns the TEE of this Nitro Enclave. Elsewhere it fails with enclave.ErrUnsupported and says what is missing.
func OpenEnclave(c Config) (*TEE, error) {
	k := c.kernel()
	device, err := k.Open(nsmDevice)
	if err == nil {
		err = device.Close()
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, unsupported(&tsm.Fault{Need: tsm.NeedGuest, Err: err, Remedy: "this is not a Nitro Enclave: it has no " + nsmDevice + ". Start an enclave with 'nitro-cli run-enclave'"})
	}
	if err := refuseOtherGuests(k, false); err != nil {
		return nil, unsupported(err)
	}
	if err != nil {
		return nil, unsupported(&tsm.Fault{Need: tsm.NeedRights, Err: err, Remedy: "run the program as a user who may read and write " + nsmDevice})
	}
	exchange := func(_ context.Context, request []byte) ([]byte, error) { return askNSM(k, request) }
	return &TEE{kind: enclave.Nitro, turns: queue.New(1), exchange: exchange}, nil
}

func askNSM(k tsm.Kernel, request []byte) ([]byte, error) {
	answer := make([]byte, nsmMaxAnswer)
	raw := make([]byte, 32) // struct nsm_raw: address and length of the request, then of the answer
	binary.NativeEndian.PutUint64(raw[8:], uint64(len(request)))
	binary.NativeEndian.PutUint64(raw[24:], uint64(len(answer)))
	if err := k.Ioctl(nsmDevice, nsmIoctlRaw, raw, tsm.Pointer{At: raw, To: request}, tsm.Pointer{At: raw[16:], To: answer}); err != nil {
		return nil, &tsm.Fault{Need: tsm.NeedQuote, Err: err, Remedy: nsmDevice + " returned no attestation document; restart the enclave"}
	}
	return answer[:min(binary.NativeEndian.Uint64(raw[24:]), nsmMaxAnswer)], nil
}
