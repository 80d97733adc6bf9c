package awsnitro

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"syscall"
	"time"

	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpm2/transport"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/internal/queue"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/tsm"
)

const (
	// tpmDevice can be open in only one program at a time. The shared device /dev/tpmrm0 refuses AWS's command.
	tpmDevice = "/dev/tpm0"
	busyLimit = 30 * time.Second // how long to wait while another program has the device open
	busyPause = 20 * time.Millisecond

	registerImage = "register the AMI with '--boot-mode uefi --tpm-support v2.0', and launch a new instance from it"
)

// instance gives access to the devices and files of an EC2 instance. Its errors are tsm.Faults, which name an unmet
// requirement (Need) and say what to do about it (Remedy).
type instance struct{ tsm.Kernel }

// OpenInstance returns the TEE of this EC2 instance. On any other machine it fails with enclave.ErrUnsupported, and says what
// is missing. It sends no command to the TPM, so on an instance type whose TPM is too small, only the first Quote fails.
func OpenInstance(c Config) (*TEE, error) {
	m := instance{c.kernel()}
	if vendor := m.readDMI("sys_vendor"); vendor != "Amazon EC2" {
		return nil, unsupportedError(&tsm.Fault{
			Need:   tsm.NeedGuest,
			Err:    fmt.Errorf("the firmware reports the vendor %q", vendor),
			Remedy: "this is not an EC2 instance on the AWS Nitro System",
		})
	}
	if err := refuseOtherGuests(m, c.BesideSNP); err != nil {
		return nil, unsupportedError(err)
	}
	if err := probeDevice(m, tpmDevice); err != nil && !errors.Is(err, syscall.EBUSY) { // a busy device is fine: each exchange waits for it
		return nil, unsupportedError(m.explainOpen(err))
	}
	return &TEE{kind: enclave.NitroTPM, device: queue.New(1), exchange: m.exchangeWithTPM}, nil
}

// probeDevice checks that a device can be opened, and closes it again.
func probeDevice(k tsm.Kernel, name string) error {
	device, err := k.Open(name)
	if err != nil {
		return err
	}
	return device.Close()
}

// readDMI returns a field of the firmware's DMI table, or "". The text proves nothing, and only serves to give advice.
func (m instance) readDMI(name string) string {
	text, _ := m.Read("/sys/class/dmi/id/"+name, 64)
	return strings.TrimSpace(string(text))
}

func (m instance) isMissing(name string) bool {
	_, err := m.Read(name, 1)
	return errors.Is(err, fs.ErrNotExist)
}

// explainOpen adds a remedy to an error from opening the TPM.
func (m instance) explainOpen(err error) error {
	noTPM := errors.Is(err, fs.ErrNotExist) && m.isMissing("/sys/class/tpm/tpm0")
	switch {
	case noTPM && m.isMissing("/sys/firmware/efi"):
		return &tsm.Fault{
			Need:   tsm.NeedUEFI,
			Err:    err,
			Remedy: "this instance has booted without UEFI, which NitroTPM needs; " + registerImage,
		}
	case noTPM:
		return &tsm.Fault{
			Need:   tsm.NeedDevice,
			Err:    err,
			Remedy: "this instance has no NitroTPM; " + registerImage + ". Its type must support NitroTPM, and its kernel needs the driver tpm_crb",
		}
	}
	return &tsm.Fault{
		Need:   tsm.NeedRights,
		Err:    err,
		Remedy: "only root and the user tss can use " + tpmDevice + "; in a systemd unit, grant access with BindPaths=, DeviceAllow= and CAP_DAC_OVERRIDE",
	}
}

// awaitDevice opens the TPM. While another program has it open, it retries for up to busyLimit.
func (m instance) awaitDevice(ctx context.Context) (io.ReadWriteCloser, error) {
	deadline := time.Now().Add(busyLimit)
	for {
		device, err := m.Open(tpmDevice)
		switch {
		case err == nil:
			return device, nil
		case !errors.Is(err, syscall.EBUSY):
			return nil, m.explainOpen(err)
		case !time.Now().Before(deadline):
			return nil, &tsm.Fault{
				Need: tsm.NeedRights,
				Err:  err,
				Remedy: fmt.Sprintf("another program has kept %s open for %s; find it with 'fuser %s', and let it use /dev/tpmrm0",
					tpmDevice, busyLimit, tpmDevice),
			}
		}
		if err := pause.For(ctx, busyPause); err != nil {
			return nil, err
		}
	}
}

// exchangeWithTPM sends one request to the NitroTPM. It keeps the device open only for that request, so that other programs
// can use it too.
func (m instance) exchangeWithTPM(ctx context.Context, request []byte) ([]byte, error) {
	device, err := m.awaitDevice(ctx)
	if err != nil {
		return nil, err
	}
	defer device.Close()
	// Do not wrap the device: go-tpm waits for an answer only if it gets the *os.File itself.
	answer, err := exchangeInIndex(transport.FromReadWriter(device), request)
	if err != nil {
		return nil, m.explainCommand(err)
	}
	return answer, nil
}

// explainCommand adds a remedy to an error from an exchange with the TPM.
func (m instance) explainCommand(err error) error {
	fault := &tsm.Fault{Need: tsm.NeedQuote, Err: err, Remedy: "the NitroTPM returned no attestation document"}
	defining := errors.Is(err, errDefine)
	switch {
	case defining && (errors.Is(err, tpm2.TPMRCSize) || errors.Is(err, tpm2.TPMRCValue)):
		fault.Need = tsm.NeedRoom
		fault.Remedy = fmt.Sprintf(
			"the TPM of the instance type %q is too small for a document, as on a t3; choose another type, such as c7i", m.readDMI("product_name"))
	case defining && errors.Is(err, tpm2.TPMRCNVSpace):
		fault.Need = tsm.NeedRoom
		fault.Remedy = "the TPM's memory is full; list its indexes with 'tpm2_nvreadpublic', and remove unused ones with 'tpm2_nvundefine'"
	case defining && errors.Is(err, tpm2.TPMRCNVDefined):
		fault.Need = tsm.NeedRoom
		fault.Remedy = fmt.Sprintf("another program uses the TPM's index %#x; give that program another index", uint32(messageIndex))
	case errors.Is(err, tpm2.TPMRCBadAuth):
		fault.Need = tsm.NeedRights
		fault.Remedy = "the TPM's owner has a password; remove it with 'tpm2_changeauth -c owner -p PASSWORD'"
	case errors.Is(err, tpm2.TPMRCLockout):
		fault.Remedy = "the TPM is locked; unlock it with 'tpm2_dictionarylockout --clear-lockout'"
	case errors.Is(err, tpm2.TPMRCCommandCode):
		fault.Remedy = "this TPM does not support AWS's attestation command; choose a newer instance type, such as c7i"
	}
	return fault
}
